"""A cluster in the middle of an upgrade keeps sharing, and an upgraded node shares by layer what it had before."""

import concurrent.futures

import pytest
import rig
from rig.fleet import Fleet

from .scene import MEBIBYTE, Scene, equal


def check_both_directions(scene, old, new):
    for repository in ("app", "private/app"):
        for first, second in ((old, new), (new, old)):
            image = scene.image(repository, scene.layer(6 * MEBIBYTE), scene.layer())
            scene.run(first, image)
            scene.indexer.await_index(image)
            scene.fleet.restart(first)
            scene.registry.sent.clear()
            scene.run(second, image)
            scene.check_not_downloaded(*image.layers)


def check_at_once(scene):
    for repository in ("app", "private/app"):
        layer = scene.layer(48 * MEBIBYTE)
        image = scene.image(repository, layer)
        with concurrent.futures.ThreadPoolExecutor(len(scene.nodes)) as pool:
            list(pool.map(lambda node, image=image: scene.run(node, image), scene.nodes))
        assert (copies := scene.registry.sent[layer.digest] / len(layer.blob)) < 1.5, f"{copies:.2f} copies"


def check_upgraded_holder(scene, old, new):
    base = scene.layer(6 * MEBIBYTE)
    image = scene.image("upgraded", base, scene.layer())
    scene.run(old, image)
    old.power_off()
    old.programs = rig.PROGRAMS
    del old.arguments
    old.power_on()
    scene.fleet.await_members()
    old.await_attestations(image)
    scene.registry.sent.clear()
    equal(scene.run(new, scene.image("private/upgraded", base, scene.layer())), ["lazy", "download"])
    scene.check_not_downloaded(base)


@pytest.mark.parametrize("indexer", ["older", "newer"])
def test_mixed_cluster(shared, disk, registries, previous, indexer):
    shared.close()
    with Fleet(disk / indexer, registries, previous if indexer == "older" else rig.PROGRAMS) as fleet:
        scene, old, new = Scene(fleet), fleet.add(previous), fleet.add()
        fleet.add()
        check_both_directions(scene, old, new)
        check_at_once(scene)
        check_upgraded_holder(scene, old, new)
