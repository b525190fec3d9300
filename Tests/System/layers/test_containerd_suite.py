"""Runs containerd's own snapshotter suite on overlayfs, on chunkd through containerd, and on chunksnap's socket.

The suite and Go are Debian's packages, which the first run downloads. It makes its own layers, so it meets no EROFS mount.
"""

import os
import re
import subprocess
from pathlib import Path

import pytest
import rig

pytestmark = pytest.mark.long


def build():
    try:
        packages = Path(rig.run(f"{rig.TOP}/cluster/kubernetes/programs", "containerd-suite", timeout=1800).strip())
    except rig.Failed as error:
        pytest.skip(str(error))
    (go,) = packages.glob("usr/lib/go-*/bin/go")
    variables = {"GOPATH": f"{packages}/usr/share/gocode", "GOCACHE": f"{packages}/cache", "GO111MODULE": "off", "CGO_ENABLED": "0",
                 "GOTOOLCHAIN": "local"}
    rig.run(go, "test", "-c", "-vet=off", "-gcflags=all=-l -dwarf=false", "-o", f"{rig.BIN}/suite", "containerd_suite_test.go",
            cwd=Path(__file__).parent, env=os.environ | variables, timeout=3600)


def results(scene, socket, name):
    """The verdict of each test of the suite."""
    done = subprocess.run([f"{rig.BIN}/suite", "-test.root", "-test.v", "-test.parallel=1", "-test.timeout=900s"], check=False, text=True,
                          env=os.environ | {"SOCKET": str(socket), "NAME": name, "TMPDIR": str(scene.disk)},
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.returncode == 0, f"{name} on {socket}:\n{done.stdout[-20_000:]}"
    return {test: verdict for verdict, test in re.findall(r"--- (\w+): TestSuite/(\S+)", done.stdout)}


@pytest.fixture
def host(use_host):
    build()
    with use_host("containerd-suite") as found:
        yield found


def test_containerd_suite(scene, host):
    expected = results(scene, host.containerd.directory / "sock", "overlayfs")
    passed = list(expected.values()).count("PASS")
    assert passed >= 20, expected
    assert results(scene, host.containerd.directory / "sock", "chunkd") == expected
    print(f"{passed} tests through containerd, as on overlayfs")
    # The suite needs chunksnap for itself: containerd's collector removes the snapshots that it does not know.
    host.containerd.remove_all()
    host.containerd.stop()
    assert results(scene, host.sockets / "snapshotter.sock", "chunkd") == expected
