"""What the sections of one run share: the registry's contents and the samples."""

import contextlib
import json
import random
import shutil
from dataclasses import dataclass
from pathlib import Path

import inputs
import rebuilds
import rig
from rig import images
from report import Run, show

MEBIBYTE = 1 << 20
LARGE_FILE = 512 * MEBIBYTE
TRUST_DOMAIN = "demo.local"


@dataclass(frozen=True)
class Image:
    repository: str
    tag: str
    # The registry's files of the layers, and their total size.
    blobs: list[str]
    size: int

    def reference(self, host: str) -> str:
        return f"{host}/{self.repository}:{self.tag}"


class Bench:
    def __init__(self, cache: Path, images: int = 1000, builds: int | None = None, previous: str | None = None) -> None:
        self.cache, self.images = cache, images
        # Where the fleet's history ends early.
        self.builds = builds
        # The programs of a release with which starts from a peer are compared.
        self.previous = previous
        # The current section's round, from 0, and what it has measured so far.
        self.round = 0
        self.samples: dict[str, list[Run]] = {}
        self.storage = rig.Registry()
        self.pushed: dict[tuple[str, str], Image] = {}
        self.pki = f"{rig.WORK}/pki"
        self.chunkctl("pki", "init", self.pki, "--trust-domain", TRUST_DOMAIN)
        self.chunkctl("pki", "issue", self.pki, "pipeline", "--indexer")

    @staticmethod
    def chunkctl(*arguments: object) -> None:
        rig.run(f"{rig.PROGRAMS}/chunkctl", *arguments)

    def record(self, name: str, chunkd: Run, baseline: Run | None = None) -> None:
        self.samples.setdefault(name, []).append(show(name, {"chunkd": chunkd, "baseline": baseline}))

    def real_image(self, name: str, is_indexed: bool = True, owner: str = "") -> Image:
        """One of `images.RECIPES`. The index is not cached, because it comes from the programs under test.

        `owner` selects a repository of its own, for a copy that gets further artifacts.
        """
        key = f"{owner or ('indexed' if is_indexed else 'plain')}/{name}", "1"
        if key not in self.pushed:
            layout = images.layout(name, self.cache)
            self.link_blobs(layout, key[0])
            self.push(layout, *key)
            if is_indexed:
                self.index(self.pushed[key])
        return self.pushed[key]

    def rebuilt(self, name: str) -> Image:
        """An indexed image like a real one, whose libraries were installed again."""
        base = self.real_image(name)
        key = base.repository, "rebuilt"
        if key not in self.pushed:
            self.push(inputs.rebuilt(images.layout(name, self.cache)), *key)
            self.index(self.pushed[key], "--reuse", base.reference(self.storage.host))
        return self.pushed[key]

    def build(self, name: str, repository: str, is_indexed: bool) -> Image:
        """One of `rebuilds.BUILDS`."""
        if (repository, name) not in self.pushed:
            self.push(rebuilds.layout(name, self.cache), repository, name)
            if is_indexed:
                self.index(self.pushed[repository, name])
        return self.pushed[repository, name]

    def large_file(self, compression: str) -> Image:
        """A native image of the single file `data`: random bytes for `raw`, and bytes that compress to half for `zstd`."""
        if (compression, "1") not in self.pushed:
            tree, generator = Path(rig.WORK, "tree"), random.Random(1)
            tree.mkdir()
            symbols = bytes(value % (256 if compression == "raw" else 16) for value in range(256))
            with (tree / "data").open("wb") as file:
                for _ in range(LARGE_FILE // MEBIBYTE):
                    file.write(generator.randbytes(MEBIBYTE).translate(symbols))
            self.chunkctl("image", "build", tree, f"{self.storage.host}/{compression}:1", "--plain-http", "--compression", compression)
            shutil.rmtree(tree)
            self.register(compression, "1")
        return self.pushed[compression, "1"]

    def link_blobs(self, layout: Path, repository: str) -> None:
        """Spares `push` the upload, unless the layout is on another file system."""
        for blob in (layout / "blobs/sha256").iterdir():
            digest = f"sha256:{blob.name}"
            data = Path(self.storage.data_file({"digest": digest}))
            link = Path(self.storage.directory, "docker/registry/v2/repositories", repository, "_layers/sha256", blob.name, "link")
            for path in (data, link):
                path.parent.mkdir(parents=True, exist_ok=True)
            with contextlib.suppress(OSError):
                data.hardlink_to(blob)
                link.write_text(digest)

    def push(self, layout: Path, repository: str, tag: str) -> None:
        rig.run("skopeo", "copy", "--quiet", "--insecure-policy", "--preserve-digests", "--dest-tls-verify=false",
                f"oci:{layout}", f"docker://{self.storage.host}/{repository}:{tag}")
        self.register(repository, tag)

    def register(self, repository: str, tag: str) -> None:
        manifest = rig.run("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{self.storage.host}/{repository}:{tag}")
        layers = json.loads(manifest)["layers"]
        self.pushed[repository, tag] = Image(
            repository, tag, list(map(self.storage.data_file, layers)), sum(layer["size"] for layer in layers))

    def index(self, image: Image, *options: str) -> None:
        self.chunkctl("image", "index", image.reference(self.storage.host), "--plain-http", "--cert", f"{self.pki}/pipeline.crt",
                      "--key", f"{self.pki}/pipeline.key", *options)
