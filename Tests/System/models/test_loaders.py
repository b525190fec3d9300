"""Real loaders through the Hub service, and scenarios that wait for long timeouts."""

import pytest
import rig
from rig.hub_cluster import TIMEOUT

from .support import MINILM, SERVICE, TOKEN, WEIGHTS, Testbed, downloaded_bytes, expect_equal, expect_files

pytestmark = [pytest.mark.long, pytest.mark.settings(SERVICE)]

EMBED = """
import sys, torch
from sentence_transformers import SentenceTransformer
from transformers import AutoModel
name, source = sys.argv[1:]
assert (SentenceTransformer(name).encode("A chunk") == SentenceTransformer(source).encode("A chunk")).all()
assert torch.equal(*(AutoModel.from_pretrained(each).embeddings.word_embeddings.weight for each in (name, source)))
"""


def test_from_pretrained(bed: Testbed) -> None:
    """sentence-transformers and transformers give the output of the original files, from the service and from a mount"""
    bed.hub.commit(MINILM, bed.minilm)
    python = bed.tools / "loaders/bin/python3"
    rig.run(*bed.node.client(python, "-c", EMBED, MINILM, bed.minilm), timeout=TIMEOUT)
    cache = bed.nodes[1].mount(f"hf://{MINILM}", "--layout", "hub-cache")
    rig.run(*bed.nodes[1].client(python, "-c", EMBED, MINILM, bed.minilm, HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE="1"), timeout=TIMEOUT)
    expect_equal(downloaded_bytes(bed), (bed.minilm / WEIGHTS).stat().st_size)


def test_load_dataset(bed: Testbed) -> None:
    """datasets finds and loads the files of a split"""
    bed.hub.commit(f"datasets/{bed.repository}", bed.write({"README.md": b"# Rows\n", "data/train.csv": b"a,b\n1,2\n3,4\n"}))
    code = f"import datasets; print(list(datasets.load_dataset('{bed.repository}', split='train')['b']))"
    expect_equal(rig.run(*bed.node.client(bed.tools / "loaders/bin/python3", "-c", code), timeout=TIMEOUT).strip(), "[2, 4]")


def test_cold_proxy(bed: Testbed) -> None:
    """a mount waits for a proxy that needs longer for the commit, and then for the file, than all ordinary attempts together"""
    files = bed.model(5)
    bed.publish(files)
    bed.hub.options.redirect, bed.hub.options.cold = False, 48
    expect_files(bed.node.mount(bed.reference), files)


def test_cold_proxy_and_token(bed: Testbed) -> None:
    """the same with a token, which makes the node ask for a byte of the file before it downloads it"""
    files = bed.model(5)
    bed.publish(files)
    bed.hub.options.redirect, bed.hub.options.cold = False, 48
    expect_files(bed.node.mount(bed.reference, HF_TOKEN=TOKEN), files)
