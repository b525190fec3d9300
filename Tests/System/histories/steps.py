"""The steps of a history, and their text. README.md describes them."""

import re
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = r"(plain|tokens|mirrored)/[a-z][a-z0-9-]*"
NAME = rf"{REPOSITORY}:\d+"
LAYER = r"[a-z]\d*(-\d+x\d+)?(\.(zstd|gzip9|false))?"
# A pod's name begins with that of its node. The first node is always there, and the others join.
FIRST_NODE, HOLDERS = "p", ("r", "s")
NODE = "[p-s]"
POD = rf"{NODE}\d+"
STARTS, READS = ("start", "replace"), ("read", "probe")
# What the registry can hold besides a layer: the search for a lazy index, and the download of one.
INDEX_REQUESTS = ("lookups", "indexes")
DOWNLOAD = f"({LAYER}|{'|'.join(INDEX_REQUESTS)})"
GRAMMAR = {
    "push": rf"{NAME} {LAYER}(,{LAYER})*( indexed)?( rebuilt)?",
    "copy": rf"{NAME} {NAME}( index)?( base)?",
    "guess": rf"{NODE} {REPOSITORY} {LAYER}",
    "delete": REPOSITORY,
    "rotate": REPOSITORY,
    "share": rf"(?=mirrored/){NAME}( index)?( layers| base)?",
    "unshare": "",
    "hold": DOWNLOAD,
    "stall": LAYER,
    "throttle": LAYER,
    "release": f"({DOWNLOAD}|all)",
    "pull": rf"{POD} {NAME}( digest)?( old-secret| anonymous| token)?",
    **dict.fromkeys(("cancel", "expire", *STARTS, "read", "stop", "remove", "retained"), POD),
    "probe": rf"{POD}( [1-9]\d?| 100)?",
    "collect": "",
    "fill": r"\d\d?",
    "restart": f"((agent|chunksnap)( killed)?|containerd( stalled)?)( {NODE})?",
    **dict.fromkeys(("join", "freeze", "thaw", "unflood", "pause", "resume"), NODE),
    "flood": rf"{NODE} \d+",
    "limit": r"[1-9]\d*",
    "unlimit": "",
    "wait": r"\d\d?",
}


@dataclass(frozen=True)
class Step:
    verb: str
    words: tuple[str, ...] = ()

    def __post_init__(self):
        if self.verb not in GRAMMAR or not re.fullmatch(GRAMMAR[self.verb], " ".join(self.words)):
            raise ValueError(f"not a step: {self}")

    def __str__(self):
        return " ".join((self.verb, *self.words))

    @property
    def node(self):
        """The one that it names, or that of its pod. None for a step of the registries or of all nodes."""
        if self.verb == "restart":
            return self.words[-1] if len(self.words[-1]) == 1 else FIRST_NODE
        return self.words[0][0] if GRAMMAR[self.verb].startswith(NODE) else None


def parse(history):
    lines = (line.split() for line in re.split("[;\n]", history))
    return [Step(words[0], tuple(words[1:])) for words in lines if words]


def text(history):
    return "; ".join(map(str, history))


def regressions(of_cluster=False):
    """The recorded histories, by title."""
    paragraphs = Path(__file__).with_name("cluster-" * of_cluster + "regressions.txt").read_text().split("\n\n")
    return {title.removeprefix("# "): parse(history) for title, history in (paragraph.split("\n", 1) for paragraph in paragraphs)}


def repository_of(name):
    return name.split(":")[0]


def is_private(repository):
    return "/private" in repository


def content_of(layer):
    """Layers with the same content have the same diff ID."""
    return layer.partition(".")[0]


def size_of(layer):
    """The KiB of its blob and of its files. Zeros if its name does not give them."""
    match = re.search(r"-(\d+)x(\d+)", layer)
    return (int(match[1]), int(match[1]) * int(match[2])) if match else (0, 0)


@dataclass(frozen=True)
class Build:
    """An image, wherever it is pushed."""

    layers: tuple[str, ...]
    is_rebuilt: bool = False

    @staticmethod
    def of(push):
        return Build(tuple(push.words[1].split(",")), "rebuilt" in push.words)

    @property
    def chain(self):
        return tuple(map(content_of, self.layers))

    @property
    def kibibytes(self):
        """Of the files in its layers that have a size in their name."""
        return sum(size_of(layer)[1] for layer in self.layers)

    @property
    def is_false(self):
        return any(layer.endswith(".false") for layer in self.layers)

    @property
    def identity(self):
        """Builds with the same identity have the same config, and are one image to the CRI."""
        return "".join(self.chain) + "-rebuilt" * self.is_rebuilt + "-false" * self.is_false
