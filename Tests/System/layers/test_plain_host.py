"""A host without systemd or the chart, whose processes hang, are killed or do not start."""

import contextlib
import errno
import json
import os
import random
import re
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import rig
from rig import mirror_service
from rig.container_host import Host
from rig.cri import TIMEOUT
from rig.memory_registry import Layer

from .scene import MEBIBYTE

DEADLINE = 4


@pytest.fixture
def host(request, shared, scene, seed):
    def create():
        new = Host(scene.disk / f"node-{shared.count}", scene.registry)
        new.settings |= {"gate": {"engine": "auto", "deadline": f"{DEADLINE}s"},
                         "mirror": {"enabled": True, "registries": [scene.registry.host], "listen": f"127.0.0.1:{rig.free_port()}"}}
        new.config.write_text(json.dumps(new.settings))
        return new

    with shared.use(request, create, "plain") as found:
        scene.random = random.Random(seed)
        yield found


@contextlib.contextmanager
def incomplete_file(scene, host):
    """A container's file that is not on the node, its bytes, and a function that lets the registry send them."""
    layer = scene.layer("data", 4 * MEBIBYTE)
    image = scene.image(scene.base(), layer, is_indexed=True)
    with contextlib.ExitStack() as holding:
        holding.enter_context(scene.registry.holding(layer))
        host.containerd.pull(image)
        # It ends with the node. A container that loses chunkgate may die by itself, which fails its removal.
        yield host.containerd.run(image).root / "data", scene.files[layer]["data"], holding.close


def test_read_outlasts_a_hanging_agent(scene, host):
    with incomplete_file(scene, host) as (path, content, release), ThreadPoolExecutor() as pool:
        read = pool.submit(path.read_bytes)
        rig.until(TIMEOUT, "the read waits", lambda: host.request("/v1/stat")["reads"]["blockedReaders"])
        with host.agent_frozen():
            release()
            # The deadlines of chunkgate and of the agent must both pass.
            time.sleep(DEADLINE + 1)
        assert read.result(TIMEOUT) == content


@pytest.mark.long
def test_mirror_watchdog(scene, host):
    """As chunkd-mirror.service runs it."""
    port = int(host.settings["mirror"]["listen"].split(":")[1])
    hosts = host.containerd.directory / "hosts"
    shutil.rmtree(hosts)
    host.text("mirror", "install", "--certs-dir", hosts)
    options = [*host.text("watch-options", "--for-host").split(), "--containerd", host.containerd.socket]
    host.power_off()
    host.power_on(with_agent=False)
    watchdog = rig.Process(["setpriv", "--bounding-set=-all,+chown,+sys_ptrace,+dac_read_search",
                            *host.command("chunksnap", "watch", *options)], host.directory / "watchdog.log")
    try:
        rig.until(TIMEOUT, "the watchdog runs", lambda: "nothing listens" in host.log("watchdog"))
        with socket.socket() as other, pytest.raises(OSError, match=os.strerror(errno.EADDRINUSE)):
            for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
                other.setsockopt(socket.SOL_SOCKET, option, 1)
            other.bind(("127.0.0.1", port))
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port), TIMEOUT)
        host.start("chunkd")
        rig.until(TIMEOUT, "the agent gets the port", lambda: "containerd uses the mirror" in host.log("watchdog"))
        with host.agent_frozen():
            image = scene.image(scene.base(), repository="unpacked/app")
            host.containerd.pull(image)
        assert "it does not respond" in host.log("watchdog")
        scene.check_start(host, image)
    finally:
        watchdog.stop()


@pytest.mark.long
@pytest.mark.parametrize("has_mirror", [False, True])
def test_ports_of_the_services_are_reserved(scene, has_mirror):
    """From the boot on, as chunkd-mirror.service does it. Until then, doctor names a program that has one."""
    host = Host(scene.disk / f"services-{has_mirror}", scene.registry)
    ports = [rig.free_port() for _ in range(1 + has_mirror)]
    host.settings["hub"] = {"listen": f"127.0.0.1:{ports[0]}"}
    if has_mirror:
        host.settings["mirror"] = {"enabled": True, "registries": "*", "listen": f"127.0.0.1:{rig.free_port()}",
                                   "serviceListen": f"0.0.0.0:{ports[1]}", "serviceRegistries": [scene.registry.host]}
    host.config.write_text(json.dumps(host.settings))
    with host, contextlib.ExitStack() as stack:
        host.power_off()
        host.power_on(with_agent=False)
        assert all(map(mirror_service.can_be_taken, ports))
        with socket.create_server(("0.0.0.0", ports[-1])):
            report = subprocess.run(host.command("chunkctl", "doctor", "--config", host.config), capture_output=True, text=True,
                                    timeout=TIMEOUT, check=False).stdout
        assert re.search(rf"pid {os.getpid()}, user 0\) listens on \S+:{ports[-1]}", report), report
        options = [*host.text("watch-options", "--for-host").split(), "--containerd", host.containerd.socket]
        stack.callback(rig.Process(["setpriv", "--bounding-set=-all,+chown,+sys_ptrace,+dac_read_search",
                                    *host.command("chunksnap", "watch", *options)], host.directory / "watchdog.log").stop)
        rig.until(TIMEOUT, "the ports are reserved", lambda: not any(
            mirror_service.can_be_taken(port, address) for port in ports for address in ("0.0.0.0", "127.0.0.1")))
        assert not any(map(rig.accepts, ports))
        host.start("chunkd")
        rig.until(TIMEOUT, "the agent gets the ports", lambda: all(map(rig.accepts, ports)))


@pytest.mark.long
def test_layer_of_implied_directories_is_left_to_containerd(scene, host):
    names = [f"{number}{'/d' * 29}/file" for number in range(3100)]
    base = scene.base()
    image = scene.image(base, Layer.of_files(dict.fromkeys(names, b"")))
    host.containerd.pull(image)
    with host.containerd.container(image) as container:
        scene.check_files(container.root, [base])
        assert all((container.root / name).is_file() for name in names[::100])
    assert any("imply too many directories" in line for line in host.new_problems() + host.log("chunksnap").splitlines())


@pytest.mark.skipif(os.environ.get("CHUNKD_ENGINE", "auto") != "auto", reason="it tests the default engine")
def test_killed_gate_gives_no_zeros(scene, host):
    with incomplete_file(scene, host) as (path, _, release):
        host.kill("chunkgate")
        read = subprocess.run(["cat", path], capture_output=True, timeout=TIMEOUT, check=False)
        release()
        host.start("chunkgate")
    assert read.returncode != 0, f"{read.stdout.count(0)} of {len(read.stdout)} bytes are zeros"
