"""skopeo on a second node gets an image's layer from the first node's mirror."""

import json
import os
from pathlib import Path

import pytest
import rig
from rig import WORK
from rig.nodes import REGISTRY, Cluster

SIZE = 8 << 20


@pytest.fixture
def cluster():
    with Cluster(2, settings='mirror: {enabled: true, registries: "*"}') as started:
        yield started


@pytest.mark.long
def test_layer_from_peer(cluster):
    def skopeo(node, *arguments):
        cluster.control(node, "--", "skopeo", "--insecure-policy", "--registries-conf", f"{WORK}/registries.conf", "copy", *arguments)

    Path(WORK, "registries.conf").write_text(
        f'[[registry]]\nlocation = "{REGISTRY}"\ninsecure = true\n'
        f'[[registry.mirror]]\nlocation = "127.0.0.1:4712/{REGISTRY.replace(":", "_")}"\ninsecure = true\n')
    Path(WORK, "data").write_bytes(os.urandom(SIZE))
    rig.run("tar", "-C", WORK, "-czf", f"{WORK}/layer.tar.gz", "data")
    skopeo(1, f"tarball:{WORK}/layer.tar.gz", f"docker://{REGISTRY}/app:1")
    for node in cluster.nodes:
        skopeo(node, f"docker://{REGISTRY}/app:1", f"dir:{WORK}/copy-{node}")
    mirror = cluster.stat(2)["mirror"]
    print(json.dumps(mirror))
    assert mirror["bytesFromPeers"] > SIZE and mirror["bytesFromRegistries"] == 0
