"""The builds of many services over a month, and the nodes that each is rolled out to."""

import hashlib
import io
import os
import pickle
import random
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import rig
from bench import MEBIBYTE
from rig import images
from rig.memory_registry import Image, Layer, MemoryRegistry, layers_of

NODES, SERVICES, BUILDS, SEED = 6, 20, 100, 1
# A node is replaced before every so many builds. Once all services exist, every fourth new node pulls first, on a slow link.
REPLACEMENT, LEADING = 5, 20
# Tags that the registry and the nodes keep of each service.
KEPT_TAGS = 2
FILES_READ = 100


def files_of(layer: Layer) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(layer.blob)) as archive:
        return {entry.name: file.read() for entry in archive if entry.isreg() and (file := archive.extractfile(entry))}


def hashes(files: dict[str, bytes]) -> dict[str, bytes]:
    return {name: hashlib.sha256(content).digest() for name, content in files.items()}


@dataclass
class Build:
    """`replaced` is the place of the node that is replaced by an empty one first. If `is_led`, it pulls before the others."""

    image: Image
    places: list[int]
    replaced: int | None
    is_led: bool
    # The hashes of the files that its containers read.
    files: dict[str, bytes]
    retired: Image | None


@dataclass
class Service:
    repository: str
    base: Sequence[Layer]
    is_zstd: bool
    libraries: Layer | None = None
    built: list[Image] = field(default_factory=list)


class History:
    """Each image is a base of two layers, the service's libraries, which change in a fifth of its builds, and its program."""

    def __init__(self, layouts: list[Path], registry: MemoryRegistry) -> None:
        self.random, self.registry = random.Random(SEED), registry
        real = list(map(layers_of, layouts))
        self.sources = {layer.diff_id: hashes(files_of(layer)) for layers in real for layer in layers[:2]}
        self.pool = [item for layers in real for item in files_of(layers[2]).items() if len(item[1]) < 4 * MEBIBYTE]
        self.services = [Service(f"{'private/' if number % 3 == 0 else ''}service-{number}", real[number // 3 % 3][:2], number % 4 == 1)
                         for number in range(SERVICES)]
        self.builds = [self.build(number) for number in range(BUILDS)]

    def layer(self, directory: str, size: int, is_zstd: bool) -> Layer:
        files: dict[str, bytes] = {}
        while size > 0:
            name, content = self.random.choice(self.pool)
            files[f"{directory}/{name}"] = content
            size -= len(content)
        layer = Layer.of_files(files)
        self.sources[layer.diff_id] = hashes(files)
        return layer.as_zstd() if is_zstd else layer

    def build(self, number: int) -> Build:
        service = self.services[number] if number < SERVICES else self.random.choice(self.services)
        is_led = number > SERVICES and number % LEADING == REPLACEMENT
        if not service.libraries or self.random.random() < 0.2:
            service.libraries = self.layer("opt/libraries", 16 * MEBIBYTE, service.is_zstd)
        layers = [*service.base, service.libraries, self.layer("opt/program", 3 * MEBIBYTE, service.is_zstd)]
        service.built.append(self.registry.push(f"{service.repository}:{number}", layers))
        replaced = self.random.randrange(NODES) if number and number % REPLACEMENT == 0 else None
        places = self.random.sample(range(NODES), self.random.randint(1, 4))
        files = {name: value for layer in layers for name, value in self.sources[layer.diff_id].items()}
        return Build(service.built[-1], [place for place in places if place != replaced], replaced, is_led,
                     {name: files[name] for name in self.random.sample(sorted(files), FILES_READ)},
                     service.built.pop(0) if len(service.built) > KEPT_TAGS else None)


def prepare(cache: Path) -> Path:
    """The file with the builds. It is generated if the cache has none for this code and these images."""
    layouts = [images.layout(name, cache) for name in ("python", "node", "jvm")]
    sources = [Path(__file__), *(layout / "index.json" for layout in layouts)]
    path = cache / f"history-{hashlib.sha256(b''.join(map(Path.read_bytes, sources))).hexdigest()[:12]}"
    if not path.exists():
        rig.say(f"building {path}")
        partial = path.with_suffix(f".{os.getpid()}.partial")
        with MemoryRegistry() as registry, partial.open("wb") as file:
            pickle.dump(History(layouts, registry).builds, file)
        partial.rename(path)
    return path


def push(cache: Path, registry: MemoryRegistry) -> list[Build]:
    def pushed(image: Image) -> Image:
        return registry.push(f"{image.repository}:{image.tag}", image.layers)

    with prepare(cache).open("rb") as file:
        return [replace(build, image=pushed(build.image), retired=build.retired and pushed(build.retired)) for build in pickle.load(file)]
