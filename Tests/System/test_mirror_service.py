"""What CI jobs that pull through the mirror service cost their registries, and their node."""

import concurrent.futures
import contextlib
import http.client
import os
import shutil
import socket

import harness
import pytest
import rig
from rig import mirror_service
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, Layer, MemoryRegistry

JOBS = 24


def test_jobs_with_empty_stores(pytestconfig):
    """They begin together, on two mirror-only nodes and one with the snapshotter. Each copies a public and a private image."""
    with (harness.container_disk(pytestconfig, 4) as disk, MemoryRegistry() as public, MemoryRegistry() as private,
          Fleet(disk / "fleet", [public, private]) as fleet):
        images = {registry: registry.push(name, [Layer.of_files({"data": os.urandom(size << 20)}) for size in (9, 2)])
                  for registry, name in ((public, "builder:1"), (private, "private/base:1"))}
        services = []
        for is_mirror_only in (True, True, False):
            services.append(f"127.0.0.1:{rig.free_port()}")
            fleet.mirror_settings = {"serviceListen": services[-1], "serviceRegistries": [public.host, private.host]}
            node = fleet.add(mirror_only=is_mirror_only)
        node.settings["mirror"] |= fleet.mirror_settings
        fleet.restart(node)
        # One login for the service, as BuildKit has it.
        login = f"{private.host.replace(':', '_')}/{LOGIN['username']}:{LOGIN['password']}"

        def job(number):
            for image in images.values():
                target = disk / f"job-{number}"
                mirror_service.copy(mirror_service.through(services[number % 3], image), target, "--src-creds", login)
                assert mirror_service.has_layers(target, image), f"job {number} has wrong layers of {image.reference}"
                shutil.rmtree(target)

        for registry in images:
            registry.sent.clear()
        with concurrent.futures.ThreadPoolExecutor(JOBS) as pool:
            list(pool.map(job, range(JOBS)))
        for registry, image in images.items():
            copies = registry.sent.total() / sum(len(layer.blob) for layer in image.layers)
            print(f"{image.repository}: {copies:.3f} copies")
            assert copies <= 1.1, f"{image.repository}: {copies} copies: {registry.sent}"
        for node in fleet.nodes:
            pulls = [pull["reference"] for pull in node.request("/v1/stat").get("recentPulls") or []]
            assert not any(image.repository in name for name in pulls for image in images.values()), f"{node.name} has pulled {pulls}"


def test_stalled_jobs_leave_the_node_its_mirror(pytestconfig):
    """They request more layers than the mirror has download slots, or connections to the registry."""
    with harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry() as registry, Fleet(disk / "fleet", [registry]) as fleet:
        service = f"127.0.0.1:{rig.free_port()}"
        fleet.mirror_settings = {"serviceListen": service, "serviceRegistries": [registry.host]}
        node = fleet.add(mirror_only=True)
        layers = [Layer.of_files({"data": os.urandom(100_000)}) for _ in range(101)]
        own, *stalled = (registry.push(f"app-{number}:1", [layer]) for number, layer in enumerate(layers))
        seen = []
        with registry.holding(*layers[1:]), registry.observing(seen.append), contextlib.ExitStack() as connections:
            for image in stalled:
                connection = connections.enter_context(contextlib.closing(http.client.HTTPConnection(service)))
                connection.request("GET", f"/v2/{image.repository}/blobs/{image.layers[0].digest}?ns={registry.host}")
            rig.until(60, "the downloads begin", lambda: all(any(layer.digest in path for path in seen) for layer in layers[1:]))
            node.containerd.pull(own)
            pull = node.request("/v1/stat")["recentPulls"][0]
            assert pull["reference"] == f"{registry.host}/{own.repository}" and pull["originBytes"] == len(layers[0].blob), pull


@pytest.mark.parametrize("mode", ["mirror-only", "snapshotter"])
def test_privileged_port(pytestconfig, mode):
    """The agent has no privileges, and serves the chart's port, which other users cannot take."""
    port = 477
    with harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry() as registry, Fleet(disk / "fleet", [registry]) as fleet:
        image = registry.push("private/base:1", [Layer.of_files({"data": os.urandom(100_000)})])
        login = f"{registry.host.replace(':', '_')}/{LOGIN['username']}:{LOGIN['password']}"
        fleet.mirror_settings = {"serviceListen": f"0.0.0.0:{port}", "serviceRegistries": [registry.host]}
        node = fleet.add(mirror_only=mode == "mirror-only")
        node.settings["mirror"] |= fleet.mirror_settings
        node.configure()

        def check_service(name):
            node.start("chunkd")
            rig.until(60, "the service listens", lambda: rig.accepts(port))
            mirror_service.copy(mirror_service.through(f"127.0.0.1:{port}", image), disk / name, "--src-creds", login)
            assert mirror_service.has_layers(disk / name, image)

        def check_closed():
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port), 5)
            assert not mirror_service.can_be_taken(port)

        node.kill("chunkd")
        check_service("first")
        node.kill("chunkd")
        check_closed()
        check_service("after-restart")
        node.power_off()
        node.sockets.mkdir()
        shutil.chown(node.sockets, "chunkd")
        node.power_on(with_agent=False)
        check_closed()
        check_service("after-boot")
        assert "another user could take" not in node.log("chunkd")
