"""What the figures of one run share: the registry's contents, the report and the peak memory."""

import random
import shutil
from dataclasses import dataclass
from pathlib import Path

from rig import images
import rig
from rig.report import Report
from rig.shaped import MEBIBYTE

LARGE_FILE = 512 * MEBIBYTE
TRUST_DOMAIN = "demo.local"


@dataclass(frozen=True)
class Image:
    repository: str
    # The registry's files, and their total size.
    blobs: list[str]
    size: int

    def reference(self, host: str) -> str:
        return f"{host}/{self.repository}:1"


class Bench:
    def __init__(self, rounds: int | None, cache: Path) -> None:
        self.requested_rounds, self.cache = rounds, cache
        self.report = Report()
        self.storage = rig.Registry()
        self.pushed: dict[str, Image] = {}
        self.peaks_mib: dict[str, float] = {}
        self.pki = f"{rig.WORK}/pki"
        self.chunkctl("pki", "init", self.pki, "--trust-domain", TRUST_DOMAIN)
        self.chunkctl("pki", "issue", self.pki, "pipeline", "--indexer")

    @staticmethod
    def chunkctl(*arguments: object) -> None:
        rig.run(f"{rig.PROGRAMS}/chunkctl", *arguments)

    def rounds(self, default: int) -> range:
        return range(self.requested_rounds or default)

    def peak_mib(self, figure: str, agent: int) -> float:
        """The peak RSS of a chunkd, which also counts towards the figure's."""
        peak: float = round(rig.memory(agent)["VmHWM"] / 1024, 1)
        self.peaks_mib[figure] = max(peak, self.peaks_mib.get(figure, 0))
        return peak

    def register(self, repository: str) -> None:
        layers = self.storage.manifest(repository)["layers"]
        self.pushed[repository] = Image(repository, list(map(self.storage.data_file, layers)), sum(layer["size"] for layer in layers))

    def real_image(self, name: str, is_indexed: bool) -> Image:
        """One of `images.RECIPES`. The index is not cached, because it comes from the programs under test."""
        repository = f"{'indexed' if is_indexed else 'plain'}/{name}"
        if repository not in self.pushed:
            reference = f"{self.storage.host}/{repository}:1"
            rig.run("skopeo", "copy", "--quiet", "--insecure-policy", "--preserve-digests", "--dest-tls-verify=false",
                    f"oci:{images.layout(name, self.cache)}", f"docker://{reference}")
            if is_indexed:
                self.chunkctl("image", "index", reference, "--plain-http", "--cert", f"{self.pki}/pipeline.crt",
                              "--key", f"{self.pki}/pipeline.key")
            self.register(repository)
        return self.pushed[repository]

    def large_file(self, compression: str) -> Image:
        """A native image of the single file `data`: random bytes for `raw`, and bytes that compress to half for `zstd`."""
        if compression not in self.pushed:
            tree, generator = Path(rig.WORK, "tree"), random.Random(1)
            tree.mkdir()
            symbols = bytes(value % (256 if compression == "raw" else 16) for value in range(256))
            with (tree / "data").open("wb") as file:
                for _ in range(LARGE_FILE // MEBIBYTE):
                    file.write(generator.randbytes(MEBIBYTE).translate(symbols))
            self.chunkctl("image", "build", tree, f"{self.storage.host}/{compression}:1", "--plain-http", "--compression", compression)
            shutil.rmtree(tree)
            self.register(compression)
        return self.pushed[compression]
