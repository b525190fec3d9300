"""Pins the registry's round trips before the first file data, on nodes with the chart's settings."""

import collections

import pytest
import rig
from rig.container_host import index
from rig.memory_registry import LOGIN, Layer
from rig.round_trips import round_trips

from .scene import equal

pytestmark = pytest.mark.healthy


def new_image(scene, repository):
    """Each layer has one chunk, and more bytes than its sample."""
    layers = [Layer.of_files({f"file-{number}": scene.random.randbytes(20_000)}) for number in range(3)]
    return scene.image(f"{repository}-{next(scene.numbers)}", *layers)


def attach_trace(scene, image):
    path = scene.fleet.directory / "trace"
    path.write_text("\n".join(["chunkd-trace 1.0", f"image {image.manifest}", *(f"blob {layer.diff_id} 1" for layer in image.layers),
                               "runs 1", "2 0", ""]))
    scene.nodes[0].text("trace", "attach", image.reference, path)


def check(scene, node, image, limit, tags=2):
    """Returns the names of the documents that were requested. containerd and the mirror each resolve the tag."""
    registry = scene.registry
    for counter in (registry.sent, registry.sampled):
        counter.clear()
    rounds = round_trips(registry, scene.nodes, lambda: node.containerd.pull(image),
                         lambda: any(registry.sent[layer.digest] > 4096 for layer in image.layers))
    rounds = [own for paths in rounds if (own := [path for path in paths if path.startswith(f"/v2/{image.repository}/")])]
    log = "\n".join(" ".join(path.split(image.repository)[-1][:24] for path in paths) for paths in rounds)
    assert len(rounds) <= limit, log
    layers = {layer.digest for layer in image.layers}
    names = collections.Counter(name for paths in rounds for path in paths if (name := path.split("/", 2)[2]).split("/")[-1] not in layers)
    equal({name: count for name, count in names.items() if count > 1}, {f"{image.repository}/manifests/{image.tag}": tags})
    return names


def test_full_pull(scene):
    """The tag; the tag and the manifest; the config and the referrers; the samples."""
    check(scene, scene.nodes[0], new_image(scene, "full"), 4)


@pytest.mark.parametrize("has_trace", [False, True], ids=["index", "index and trace"])
def test_lazy_pull(scene, has_trace):
    """The tag; the tag and the manifest; the config and the referrers; the manifests of index and trace; their blobs."""
    node, image = scene.nodes[0], index(new_image(scene, "lazy"))
    if has_trace:
        attach_trace(scene, image)
    replays = 'chunkd_trace_replays_total{outcome="replayed"'
    before = node.metric(replays)
    names = check(scene, node, image, 5)
    equal({layer["method"] for layer in node.pulled(image).values()}, {"lazy"})
    # Besides the tag and the image's manifest: the fallback tag, and the manifests of the artifacts.
    equal(sum("/manifests/" in name for name in names), 4 + has_trace)
    rig.until(30, "the trace is replayed", lambda: node.metric(replays) == before + has_trace)


def test_pull_from_a_peer(scene):
    """The tag; the tag and the manifest."""
    first, second, _ = scene.nodes
    image = index(new_image(scene, "shared"))
    first.containerd.pull(image)
    first.await_complete(image)
    equal(len(check(scene, second, image, 2)), 2)


def test_pull_of_an_image_that_is_there(scene):
    """Only the tag."""
    node, image = scene.nodes[0], new_image(scene, "again")
    node.containerd.pull(image)
    equal(len(check(scene, node, image, 2)), 1)


def test_private_pulls(scene):
    """Both requests for the tag are refused once, and the samples go with the config. The first pull learns the registry's scheme."""
    node = scene.nodes[0]
    first, full, lazy = (new_image(scene, "private/app") for _ in range(3))
    # chunkctl has no password, so it indexes the image under a public name.
    public = scene.registry.push(f"copy-of-{lazy.repository}:{lazy.tag}", lazy.layers)
    scene.registry.content[public.repository] = scene.registry.content[lazy.repository]
    index(public)
    node.containerd.pull(first)
    check(scene, node, full, 5, tags=4)
    check(scene, node, lazy, 7, tags=4)
    equal({layer["method"] for layer in node.pulled(lazy).values()}, {"lazy"})


def test_an_early_manifest_serves_only_its_caller(scene):
    node, image = scene.nodes[0], new_image(scene, "private/early")

    def status(name, *options):
        url = f"http://{node.settings['mirror']['listen']}/v2/{image.repository}/manifests/{name}?ns={scene.registry.host}"
        return rig.run("curl", "-sS", "--noproxy", "*", "--output", "/dev/null", "--write-out", "%{http_code}", *options, url)

    login = ["--user", f"{LOGIN['username']}:{LOGIN['password']}"]
    equal(status(image.tag, "--head", *login), "404")
    rig.until(30, "the manifest is requested", lambda: scene.registry.sent[image.manifest])
    equal([status(image.manifest), status(image.manifest, "--user", f"{LOGIN['username']}:wrong"), status(image.manifest, *login)],
          ["401", "404", "200"])
