"""A stable pool of holders, and a pool of workers that scales to zero."""

import contextlib
import json
import subprocess
import time

import rig
from fleet.scene import MEBIBYTE, Scene, equal
from rig.fleet import Node
from rig.memory_registry import LOGIN

# The promised minute, and time for the transfer.
PATIENCE = 90
# From Sources/Core/RetentionPlan/RetentionLimits.swift.
GRACE_PERIOD = 300
RECEIVED = "chunkd_peer_received_wire_bytes_total"


def eventually(what, read, accepts, seconds=PATIENCE):
    """Unlike `rig.until`, it shows the last value."""
    end = time.monotonic() + seconds
    while not accepts(value := read()):
        assert time.monotonic() < end, f"{what}: not within {seconds} seconds; found {value}"
        time.sleep(0.5)
    return value


class Pools(Scene):
    def __init__(self, fleet, hub):
        super().__init__(fleet)
        self.hub = hub

    @property
    def holders(self):
        return [node for node in self.nodes if "retain" in node.settings["cluster"]]

    def add(self, programs=rig.PROGRAMS, is_certified=True, **sections):
        """`sections` are merged into the node's settings."""
        node = Node(self.fleet, f"node-{next(self.fleet.numbers)}", programs)
        if programs == rig.PROGRAMS:
            node.settings["hub"] = {"endpoint": self.hub.endpoint}
        for name, values in sections.items():
            node.settings[name] = node.settings.get(name, {}) | values
        if is_certified and "retain" in node.settings["cluster"]:
            node.certify_as_holder()
        node.configure()
        self.nodes.append(node)
        node.__enter__()
        self.fleet.await_members()
        return node

    def add_holders(self, count, budget="1GiB", **sections):
        return [self.add(cluster={"retain": budget}, **sections) for _ in range(count)]

    def file(self, name, text):
        path = self.fleet.directory / name
        path.write_text(text)
        return str(path)

    def login(self):
        """The section `registries` of a node with credentials for the private repositories."""
        password = self.file("password", LOGIN["password"])
        return {self.registry.host: {"plainHTTP": True, "username": LOGIN["username"], "passwordFile": password}}

    def app(self, repository="app", mebibytes=24):
        return self.image(repository, self.layer(mebibytes * MEBIBYTE), self.layer())

    def night(self, *lost):
        """All workers, these holders and the indexer's cache vanish."""
        for node in [node for node in self.nodes if node in lost or node not in self.holders]:
            self.fleet.remove(node)
        self.indexer.stop()
        self.indexer.start()

    @contextlib.contextmanager
    def standby(self, node):
        """The node's pod is gone, and its standby agent runs."""
        node.processes.pop("chunkd").stop()
        # It looks below its own /tmp for files outside the chart's /etc/chunkd/node, such as this node's hosts directory.
        top = node.directory.parts[1]
        script = f'mount -t tmpfs tmpfs /tmp; ln -s /{top} /tmp/{top}; exec "$@"'
        command = [*node.prefix, "unshare", "--mount", "sh", "-ec", script, "sh",
                   "env", "STANDBY_UID=1", f"{node.programs}/chunkd", "--config", node.config]
        node.processes["chunkd"] = rig.Process(command, node.directory / "standby.log")
        node.await_agent()
        yield
        self.fleet.restart(node)

    def check_morning(self, image, **sections):
        """A new node starts the image lazily, and reads all of it without the registry's layers."""
        node = self.add(**sections)
        self.registry.sent.clear()
        assert self.run(node, image) == ["lazy"] * len(image.layers), f"not lazy: {node.pulled(image)}"
        self.check_not_downloaded(*image.layers, nodes=len(self.nodes))
        return node

    def view(self, node=None):
        return (node or self.holders[0]).request("/v1/cluster")

    def state(self, manifest, node=None):
        """The image's `retention` in the cluster view; empty if no node reports it."""
        return next((row.get("retention", {}) for row in self.view(node)["images"] if row.get("manifestDigest") == manifest), {})

    def await_state(self, manifest, copies=2, reason=None, node=None, seconds=PATIENCE):
        eventually(f"{copies} copies, reason {reason}", lambda: self.state(manifest, node),
                   lambda state: (state.get("copies"), state.get("reason")) == (copies, reason), seconds)

    @staticmethod
    def stored(*nodes):
        """The bytes in their gates, whatever retention itself reports."""
        return sum(node.request("/v1/stat")["cacheBytes"] for node in nodes)

    @staticmethod
    def retain(node, reference):
        reply = node.control("retain", "--wait", "--timeout", f"{PATIENCE}s", reference)
        assert "reason" not in reply["retention"] and reply["retention"]["copies"] > 0, reply
        return reply

    @staticmethod
    def check_not_retainable(node, reference, message, timeout=PATIENCE):
        command = node.command("chunkctl", "retain", "--wait", "--timeout", f"{timeout}s", reference, "--config", node.config)
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout + 30, check=False)
        assert done.returncode == 1 and message in done.stderr, f"expected '{message}', found {done}"

    @staticmethod
    def drain(node):
        reply = json.loads(rig.run(*node.command("chunkctl", "drain", "-o", "json", "--config", node.config), timeout=2 * PATIENCE))
        equal(reply.get("unretainedImages"), 0)

    def explain_failure(self):
        for node in self.nodes:
            with contextlib.suppress(rig.Failed, OSError):
                node.keep_logs()
                print(f"As {node.name} sees it:\n{node.text('images', '--cluster')}")
