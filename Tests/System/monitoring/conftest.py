import os

import pytest
import rig
from rig.hub_cluster import HOST, network_namespace
from rig.nodes import Cluster

from .local_cluster import WORK, set_preheat_list


class ZonedCluster(Cluster):
    def script(self, name, *arguments, **environment):
        super().script(name, *arguments, CHUNKD_ZONES="a b", CHUNKD_CLUSTER_OWNER=str(os.getpid()), **environment)


@pytest.fixture(scope="package", autouse=True)
def cluster():
    if reason := rig.run("bash", "-c", '. "$0"; cannot_mount "$1"', f"{rig.TOP}/cluster/lib.sh", WORK).strip():
        pytest.skip(f"images cannot be mounted: {reason}")
    set_preheat_list("[]")
    with ZonedCluster(3, settings=f'indexer.address: "{HOST}:4713"\npreheat.file: {WORK}/preheat.yaml') as started:
        started.script("indexer", "start")
        # The registry's namespace reaches the nodes and nothing else, and has its own loopback ports.
        with network_namespace("chunkd-reg"):
            yield
