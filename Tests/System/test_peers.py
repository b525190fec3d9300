"""Three real nodes with late and renewed certificates, and on faulty networks. Every byte that is read is compared."""

import contextlib
import json
import os
import random
import subprocess
import time
from pathlib import Path

import harness
import pytest
import rig
from rig import hedges, nodes

MEBIBYTE = 1 << 20


class Cluster(nodes.Cluster):
    def scenario(self, name, *arguments):
        self.script(f"scenarios/{name}", *arguments)

    def new_image(self, holders, mebibytes=2):
        name = f"image-{len(os.listdir(self.sources))}"
        generator = random.Random(f"{rig.SEED} {name}")
        self.push(name, mebibytes * MEBIBYTE, lambda path, size: Path(path).write_bytes(generator.randbytes(size)))
        for node in holders:
            self.control(node, "prefetch", f"{nodes.REGISTRY}/{name}:1")
        return name

    def from_registry(self, node, name):
        """Mounts and reads an image, and returns the share of its bytes that the registry sent."""
        before = self.registry_stat([node])
        self.mount(node, name)
        assert self.wrong_bytes([node], name) == 0
        return (self.registry_stat([node]) - before) / os.path.getsize(f"{self.sources}/{name}/data")

    def check_from_peers(self, node, name):
        if sent := round(self.from_registry(node, name) * os.path.getsize(f"{self.sources}/{name}/data")):
            hedged = hedges.count(json.loads(self.control(node, "spans", "-o", "json")), f"{nodes.REGISTRY}/{name}")
            # A frame of random bytes is slightly larger than its chunk.
            assert sent <= 1.01 * hedged * hedges.CHUNK_BYTES, f"the registry sent {sent} bytes, with {hedged} hedged requests"

    def problems(self, node):
        return {problem["reason"]: problem for problem in json.loads(self.control(node, "peers", "-o", "json"))["problems"]}

    def await_problem(self, node, reason):
        rig.until(90, f"node {node} reports {reason}", lambda: reason in self.problems(node))
        return self.problems(node).get(reason)

    def await_union(self):
        def is_united(node):
            return [peer["state"] for peer in self.peers(node)].count("alive") == len(self.nodes) - 1
        rig.until(60, "the nodes see each other", lambda: all(map(is_united, self.nodes)))

    def doctor(self, node):
        """Whatever its status: this machine need not pass its checks of the host."""
        command = [f"{nodes.SCRIPTS}/exec", str(node), "doctor"]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stdout

    def readiness(self, node):
        url = f"http://10.77.0.{10 + node}:4711/readyz"
        return rig.run("nsenter", f"--net=/run/netns/chunkd-n{node}", "curl", "-s", "--noproxy", "*", url)

    def tls(self, node, name):
        return Path(self.directory(node), "tls", name)

    def print_state(self):
        for node in self.nodes:
            with contextlib.suppress(rig.Failed):
                log = Path(self.directory(node), "agent.log").read_text().splitlines()
                print(*log[-10:], self.control(node, "peers"), sep="\n")


@pytest.fixture(scope="module")
def shared():
    with harness.Shared() as found:
        yield found


@pytest.fixture
def cluster(request, shared):
    with shared.use(request, lambda: Cluster(3)) as found, harness.on_failure(request, found.print_state):
        yield found


def test_late_certificate(cluster):
    key = cluster.tls(3, "node-3.key")
    key.rename(key.with_suffix(".late"))
    cluster.scenario("restart", 3)
    name = cluster.new_image([])
    assert cluster.from_registry(3, name) > 0.9
    assert "node-3.key" in cluster.readiness(3) and "not ready" in cluster.readiness(3)
    assert cluster.problems(3)["no_certificate"]["status"] == "fail" and "no usable certificate" in cluster.doctor(3)
    key.with_suffix(".late").rename(key)
    cluster.await_union()
    assert cluster.readiness(3) == "ok\n" and not cluster.problems(3)
    # What the node got without a name is shared.
    cluster.check_from_peers(1, name)
    cluster.check_from_peers(3, cluster.new_image([2]))


def test_forgotten_connections(cluster):
    first, second = cluster.new_image([1], 16), cluster.new_image([1])
    cluster.check_from_peers(2, first)
    # Connections count as idle after a second.
    time.sleep(1.5)
    cluster.scenario("forget", "now")
    # A reader's single chunk may be requested from the registry as well.
    assert cluster.from_registry(2, second) < 0.5
    assert not [peer for peer in cluster.peers(2) if peer.get("failures")]
    cluster.scenario("forget", "off")


def test_large_packets(cluster):
    first, second = cluster.new_image([2]), cluster.new_image([2])
    cluster.scenario("mtu", 2)
    assert cluster.from_registry(3, first) > 0.9
    problem = cluster.await_problem(3, "large_packets_dropped")
    assert problem["node"] == "node-2" and "MTU" in cluster.doctor(3)
    cluster.scenario("mtu", "off")
    rig.until(60, "node 2 is used again", lambda: not cluster.problems(3))
    cluster.check_from_peers(3, second)


def test_slow_holder(cluster):
    read, prefetched = cluster.new_image([3], 32), cluster.new_image([3])
    cluster.scenario("rate", 3, "8mbit")
    assert cluster.from_registry(2, read) > 0.5
    assert cluster.problems(2)["slow_link"]["node"] == "node-3"
    before = cluster.registry_stat([2])
    cluster.control(2, "prefetch", f"{nodes.REGISTRY}/{prefetched}:1")
    assert cluster.registry_stat([2]) == before
    cluster.scenario("rate", 3, "off")
    cluster.control(2, "prefetch", f"{nodes.REGISTRY}/{cluster.new_image([3], 16)}:1")
    assert "slow_link" not in cluster.problems(2)


def test_wrong_address(cluster):
    config = Path(cluster.directory(3), "config.yaml")
    right = config.read_text()
    config.write_text(right.replace("  seeds:", "  advertise: 10.77.0.12:4710\n  seeds:"))
    cluster.scenario("restart", 3)
    assert "cluster.advertise" in cluster.await_problem(1, "wrong_address")["advice"]
    config.write_text(right)
    cluster.scenario("restart", 3)
    cluster.await_union()


def test_new_ca_key(cluster):
    """Files as cert-manager's CSI driver makes them, written one by one as spiffe-helper does."""
    def openssl(*arguments):
        return rig.run("openssl", *arguments, cwd=rig.WORK)

    def expiry(node):
        return json.loads(cluster.control(node, "peers", "-o", "json"))["certificateExpiresUnixSeconds"]

    def loads(node):
        return Path(cluster.directory(node), "agent.log").read_text().count("certificate in use")

    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=new", "-days", 9, "-keyout", "new.key", "-out", "new.crt")
    old, new = cluster.tls(1, "ca.crt").read_text(), Path(rig.WORK, "new.crt").read_text()
    earlier = {node: loads(node) for node in cluster.nodes}
    for node in cluster.nodes:
        cluster.tls(node, "ca.crt").write_text(old + new)
    rig.until(30, "every node trusts the new CA", lambda: all(loads(node) > count for node, count in earlier.items()))
    for node in cluster.nodes:
        before = expiry(node)
        key, certificate = (cluster.tls(node, f"node-{node}.{kind}") for kind in ("key", "crt"))
        key.write_text(openssl("genrsa", "-traditional", 2048))
        certificate.write_text(openssl(
            "req", "-x509", "-key", key, "-CA", "new.crt", "-CAkey", "new.key", "-subj", "/", "-days", 1, "-config", os.devnull,
            "-addext", f"subjectAltName=critical,URI:spiffe://demo.local/chunkd/node/node-{node}",
            "-addext", "keyUsage=critical,digitalSignature", "-addext", "extendedKeyUsage=serverAuth,clientAuth"))
        rig.until(30, "the certificate is loaded", lambda node=node, before=before: expiry(node) != before)
        cluster.check_from_peers(node % 3 + 1, cluster.new_image([node]))
    for node in cluster.nodes:
        cluster.tls(node, "ca.crt").write_text(new)
    cluster.scenario("restart", "all")
    cluster.await_union()
    cluster.check_from_peers(1, cluster.new_image([2]))
