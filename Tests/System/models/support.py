"""What the scenarios share: the cluster, generated models and assertions."""

import errno
import hashlib
import http.client
import io
import json
import os
import random
import re
import shutil
import subprocess
import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest import SkipTest

import rig
from rig.hub_cluster import REGISTRY, SERVICE_PORT, TIMEOUT, Cluster, Node
from rig.stand_ins.hub import Options

Files = dict[str, bytes]
Json = dict[str, Any]

MIB = 1 << 20
MINILM = "sentence-transformers/all-MiniLM-L6-v2"
WEIGHTS = "model.safetensors"
# Every test token begins with this, so that one search finds a leak of any of them.
SECRET = "hf_secret"
TOKEN, OTHER_TOKEN = f"{SECRET}Granted", f"{SECRET}Other"
# More than the samples that prove access to a file, and less than a chunk.
SAMPLES = 256 << 10
MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"
# For scenarios with tokens or signed URLs, which must not appear even in this log.
DEBUG_LOG = "log.level: debug\n"
SERVICE = DEBUG_LOG + f"hub.listen: 0.0.0.0:{SERVICE_PORT}\n"


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def read_tree(directory: Path) -> Files:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if not path.is_dir()}


def expect_equal(found: object, expected: object) -> None:
    assert found == expected, f"expected {expected!r:.600}, found {found!r:.600}"


def expect_at_most(found: float, limit: float) -> None:
    assert found <= limit, f"expected at most {limit:,.0f}, found {found:,}"


def expect_files(directory: Path, expected: Files) -> None:
    found = read_tree(directory)
    expect_equal(sorted(found), sorted(expected))
    wrong = [path for path in expected if found[path] != expected[path]]
    assert not wrong, f"wrong bytes in {wrong}"


def expect_error(node: Node, pattern: str, *arguments: object, **variables: str) -> bytes:
    """chunkctl must fail with a message that matches and is safe to print. Returns its standard output."""
    result = node.attempt(*arguments, **variables)
    message = result.stderr.decode(errors="replace")
    assert result.returncode in (1, 2), f"{arguments}: status {result.returncode}: {message}"
    assert re.search(pattern, message, re.IGNORECASE), f"{arguments}: expected /{pattern}/ in: {message}"
    assert not re.search(f"{SECRET}|Signature=\\w|[\0\x1b]", message), repr(message)
    return result.stdout


def expect_refusal(node: Node, pattern: str, reference: str, *options: str, **variables: str) -> None:
    target = node.mount_point()
    expect_error(node, pattern, "mount", *options, reference, target, **variables)
    assert not os.path.ismount(target)


def tar(files: Files) -> bytes:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for path, content in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return output.getvalue()


def post(node: Node, route: str, body: Json) -> Json:
    """The last line of the control API's reply."""
    output = rig.run("curl", "-sS", "--unix-socket", node.directory / "run/control.sock", "--json", "@-", f"http://localhost/v1/{route}",
                     input=json.dumps(body).encode(), env=node.cluster.environment, timeout=TIMEOUT)
    return json.loads(output.splitlines()[-1])


def invert_bytes(path: Path, *offsets: int) -> None:
    with path.open("r+b", buffering=0) as file:
        for offset in offsets:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 0xFF]), offset)


def is_intact(blob: Path, content: bytes) -> bool:
    """The gate refuses direct reads of a blob until all its chunks are on the disk."""
    try:
        return blob.read_bytes().startswith(content)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        return False


def is_emptied(node: Node) -> bool:
    node.clear()
    stat = node.control("stat")
    expect_equal((stat["gateRestarts"], stat["integrity"]["integrityGaps"]), (0, 0))
    return not stat["images"]


def registry_request(method: str, url: str, body: bytes = b"", media_type: str = "application/octet-stream") -> str:
    """Returns the Location header."""
    with closing(http.client.HTTPConnection(REGISTRY, timeout=TIMEOUT)) as connection:
        connection.request(method, url, body, {"Content-Type": media_type})
        reply = connection.getresponse()
        assert reply.status < 300, reply.read()
        return reply.headers["Location"]


class Testbed(Cluster):
    def __init__(self, tools: Path, settings: str) -> None:
        super().__init__(3, settings)
        self.tools, self.minilm = tools, tools / "model"
        self.node = self.nodes[0]
        self.is_reusable = True

    def begin(self, name: str) -> None:
        self.generator = random.Random(f"{rig.SEED} {name}")
        # Not the scenario's name, whose words could satisfy a check of an error message.
        self.repository = f"test/m{next(self.counter)}"
        self.reference = f"hf://{self.repository}"
        self.scratch = self.directory / name
        self.scratch.mkdir()
        self.hub.options = Options()
        self.hub.accounts.add(OTHER_TOKEN)
        self.hub.log.clear()
        self.hub.is_holding.clear()

    def finish(self) -> None:
        """Checks what must hold after every scenario, and empties the nodes."""
        expect_equal([entry for entry in self.requests(kind="cdn") if entry["authorization"] or SECRET in entry["path"]], [])
        expect_equal([log for log in self.logs() if re.search(f"{SECRET}|Signature=\\w", log.read_text(errors="replace"))], [])
        if self.is_reusable:
            for node in self.nodes:
                if any(node.directory.glob("state/gate/images/*/")):
                    # The Hub service holds a file until it notices that its client has gone.
                    rig.until(10, f"node {node.number} is empty", lambda node=node: is_emptied(node))
            shutil.rmtree(self.scratch)

    def logs(self) -> list[Path]:
        return sorted([*self.directory.glob("*.log"), *self.directory.glob("n[0-9]/*.log")])

    def weights(self, mebibytes: int) -> bytes:
        """Random bytes whose length is no multiple of a block."""
        return self.generator.randbytes(mebibytes * MIB + self.generator.randrange(1, 4096))

    def model(self, mebibytes: int = 2) -> Files:
        config = json.dumps({"seed": self.generator.getrandbits(64)}).encode()
        return {"README.md": b"# A model\n", "config.json": config, WEIGHTS: self.weights(mebibytes)}

    def write(self, files: Files) -> Path:
        directory = self.scratch / str(next(self.counter))
        for path, content in files.items():
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_bytes(content)
        return directory

    def publish(self, files: Files, access: str = "public", suffix: str = "", **arguments: Any) -> str:
        """Commits to the scenario's repository, or to one whose name has a suffix. Returns the commit."""
        self.hub.restrict(self.repository + suffix, access, [TOKEN])
        return self.hub.commit(self.repository + suffix, self.write(files), **arguments)

    def push_blob(self, content: bytes, media_type: str, path: str | None = None) -> Json:
        digest = f"sha256:{sha256(content)}"
        location = registry_request("POST", f"/v2/{self.repository}/blobs/uploads/")
        registry_request("PUT", f"{location}&digest={digest}", content)
        annotations = {} if path is None else {"annotations": {"org.cncf.model.filepath": path}}
        return {"mediaType": media_type, "digest": digest, "size": len(content), **annotations}

    def push_manifest(self, **fields: object) -> str:
        tag = next(self.counter)
        manifest = json.dumps({"schemaVersion": 2, "mediaType": MANIFEST_TYPE, **fields}).encode()
        registry_request("PUT", f"/v2/{self.repository}/manifests/{tag}", manifest, MANIFEST_TYPE)
        return f"{REGISTRY}/{self.repository}:{tag}"

    def raw_layers(self, files: Files) -> list[Json]:
        return [self.push_blob(content, "application/vnd.cncf.model.weight.v1.raw", path) for path, content in files.items()]

    def push_modelpack(self, layers: list[Json], diff_ids: list[str] | None = None) -> str:
        config = {"descriptor": {}, "config": {}, "modelfs": {"type": "layers", "diffIds": diff_ids or [each["digest"] for each in layers]}}
        return self.push_manifest(artifactType="application/vnd.cncf.model.manifest.v1+json", layers=layers,
                                  config=self.push_blob(json.dumps(config).encode(), "application/vnd.cncf.model.config.v1+json"))

    def registry_file(self, digest: str) -> Path:
        digest = digest.removeprefix("sha256:")
        return self.directory / f"registry/docker/registry/v2/blobs/sha256/{digest[:2]}/{digest}/data"

    def client(self, *arguments: object, **variables: str) -> None:
        """Runs a function of standard_client.py."""
        rig.run(self.tools / "venv/bin/python3", Path(__file__).with_name("standard_client.py"), *arguments,
                env=self.client_environment | {"HF_HOME": str(self.scratch / "hf")} | variables, timeout=TIMEOUT)

    def versions(self) -> list[dict[str, str]]:
        """The variables that select huggingface_hub 2 and 1."""
        return [{}, {"PYTHONPATH": str(self.tools / "venv/hub-1")}]

    def program(self, name: str) -> str:
        if not (path := shutil.which(name, path=f"{self.tools}/clients/bin:{os.environ['PATH']}")):
            raise SkipTest(f"put {name} or micromamba on PATH")
        return path

    @contextmanager
    def background(self, command: list[str], **variables: str) -> Iterator[subprocess.Popen[bytes]]:
        """Runs a command, with its output in background.log, and kills it at the end."""
        with (self.directory / "background.log").open("ab") as log, subprocess.Popen(
                command, env=self.environment | variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process:
            try:
                yield process
            finally:
                process.kill()

    def await_stall(self) -> None:
        rig.until(TIMEOUT, "the download reaches the point where the CDN stalls", lambda: self.hub.options.stall_after == 0)

    def resume(self) -> None:
        with self.hub.lock:
            self.hub.options.stall_after = None


def downloaded_bytes(bed: Testbed) -> int:
    """The weights that the origin has sent, without the first 1,024 bytes, with which a node keeps a client waiting."""
    return bed.origin_bytes(file=WEIGHTS) - bed.origin_bytes(file=WEIGHTS, range="bytes=0-1023")
