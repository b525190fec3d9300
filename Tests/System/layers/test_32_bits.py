"""Images for 32-bit platforms, whose programs may fail on the 64-bit inode numbers of chunkd's layers."""

import json
import os

import pytest
import rig

from .scene import served

ARCHITECTURE = {"x86_64": "386", "aarch64": "arm"}[os.uname().machine]
REASON = f"it is a 32-bit image ({ARCHITECTURE})"


def pull(scene, host, image):
    """For each layer, whether chunkd serves it."""
    host.containerd.pull(image)
    scene.check_start(host, image)
    with host.containerd.snapshot(image.chains[-1]) as mount:
        return served(mount)


@pytest.mark.healthy
def test_containerd_unpacks_them(scene, host):
    image = scene.image(scene.base(), scene.layer("app"), architecture=ARCHITECTURE, is_indexed=True)
    assert pull(scene, host, image) == [False, False]
    explanation = host.text("explain", image.reference)
    assert "was pulled by containerd" in explanation and REASON in explanation and "lower layers" not in explanation, explanation


@pytest.mark.healthy
def test_base_that_chunkd_provides(scene, host):
    base = scene.base()
    assert pull(scene, host, scene.image(base, is_indexed=True)) == [True]
    image = scene.image(base, scene.layer("app"), architecture=ARCHITECTURE, is_indexed=True)
    assert pull(scene, host, image) == [True, False]
    explanation = host.text("explain", image.reference)
    assert REASON in explanation and "lower layers" in explanation, explanation


@pytest.fixture
def own_host(use_host):
    with use_host("preheating") as found:
        yield found


@pytest.mark.long
def test_preheating_leaves_them_to_containerd(scene, own_host):
    host, image = own_host, scene.image(scene.base(), architecture=ARCHITECTURE)
    with host.agent_stopped():
        host.config.write_text(json.dumps(host.settings | {"preheat": {"images": [image.reference]}}))
    rig.until(60, "the attempt ends", lambda: any(end in host.log("chunkd") for end in ("cannot preheat", "image preheated")))
    assert pull(scene, host, image) == [False]
    assert any("cannot preheat" in line and REASON in line for line in host.new_problems())
