"""Finds out what a node has on its disk without asking chunkd, and without causing a download.

A blob's backing file is sparse, and holds the data of its files in order, each on a 4 KiB boundary
(docs/internals/formats/store.md). It is recognized by its size. If that layout changes, no read counts as cold and the runs fail.
"""

import contextlib
import functools
import glob
import json
import os


def backing_files(state: str) -> dict[int, str]:
    """By size."""
    found = {}
    for path in glob.glob(f"{state}/gate/blobs/*/data"):
        with contextlib.suppress(OSError):
            found[os.path.getsize(path)] = path
    return found


def has_hole(path: str, start: int, end: int) -> bool:
    with open(path, "rb", buffering=0) as file:
        return file.seek(start, os.SEEK_HOLE) < end


@functools.cache
def positions(source: str) -> dict[str, list[int]]:
    with open(f"{source}.json") as file:
        return dict(json.load(file))


def is_cold(state: str, source: str, name: str, start: int, end: int) -> bool:
    """Whether a part of this range of a mounted file is missing from the disk."""
    size, offset = positions(source)[name]
    try:
        return start < end and has_hole(backing_files(state)[size], offset + start, offset + end)
    except (KeyError, OSError):
        return False


def is_complete(state: str, blob_sizes: list[int]) -> bool:
    files = backing_files(state)
    try:
        return not any(has_hole(files[size], 0, size) for size in blob_sizes)
    except (KeyError, OSError):
        return False
