"""Generated changes of a prefix. After each, a mount must equal what `aws s3 sync` downloads, and earlier ones stay."""

import pytest
from models.support import expect_files, read_tree

from .scene import READER

pytestmark = pytest.mark.long

NAMES = ["config.json", "a b", "a+b", "é", "sub/one.bin", "sub/deep/two.bin", "model.safetensors", "x=1/%41.json"]
SIZES = [0, 1, 4096, 4097, 1 << 20, (8 << 20) - 1, 8 << 20, (9 << 20) + 5]
FILTERS = [[], [], ["--exclude", "*.bin"], ["--exclude", "sub/*", "--exclude", "*.safetensors"]]


@pytest.mark.parametrize("bucket", ["models", "versioned"])
def test_beside_sync(scene, bucket):
    scene.bucket, choose = bucket, scene.random.choice
    contents, mounts = scene.put({"README": b"always there"}), []
    for step in range(12):
        for _ in range(3):
            name = choose(NAMES)
            match scene.random.randrange(4):
                case 0:
                    scene.delete(name)
                case 1:
                    contents |= scene.put({name: choose(list(contents.values()))})
                case _:
                    contents |= scene.put({name: scene.random.randbytes(choose(SIZES))})
        options, synced = choose(FILTERS), scene.scratch / f"sync{step}"
        scene.store.aws("s3", "sync", "--quiet", scene.reference, synced, *options)
        mounts.append((choose(scene.nodes).mount(scene.reference, *options, **READER), read_tree(synced)))
        expect_files(*mounts[-1])
    for mount in mounts:
        expect_files(*mount)
