"""Generates models of any size: random weights in safetensors shards, beside a real model's tokenizer and configuration."""

import json
import random
import shutil
from pathlib import Path

import rig

# A 2048 × 4096 matrix of 16-bit numbers, which is typical of a model with a billion parameters.
TENSOR_BYTES = 16 << 20
FIRST_TENSOR = "layers.0.weight"


def write_shard(path: Path, size: int) -> None:
    generator = random.Random(f"{rig.SEED} {path.parent.name}/{path.name}")
    size -= size % 2
    ranges = [(start, min(start + TENSOR_BYTES, size)) for start in range(0, size, TENSOR_BYTES)]
    header = json.dumps({f"layers.{number}.weight": {"dtype": "F16", "shape": [(end - start) // 2], "data_offsets": [start, end]}
                         for number, (start, end) in enumerate(ranges)}).encode()
    header += b" " * (-len(header) % 8)
    with path.open("wb") as file:
        file.write(len(header).to_bytes(8, "little") + header)
        for start, end in ranges:
            file.write(generator.randbytes(end - start))


def write_model(directory: Path, template: Path, size: int, shards: int) -> Path:
    shutil.copytree(template, directory, ignore=shutil.ignore_patterns("*.safetensors"))
    for number in range(1, shards + 1):
        write_shard(directory / f"model-{number:05}-of-{shards:05}.safetensors", size // shards)
    return directory


def files(directory: Path) -> list[Path]:
    return sorted(path for path in directory.rglob("*") if path.is_file())


def total_size(directory: Path) -> int:
    return sum(path.stat().st_size for path in files(directory))
