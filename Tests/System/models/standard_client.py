"""The checks that need huggingface_hub and safetensors. Usage: standard_client.py FUNCTION ARGUMENT…"""

import hashlib
import subprocess
import sys
from pathlib import Path
from unittest import TestCase

import huggingface_hub as hf
import numpy
from huggingface_hub import constants, errors
from safetensors.numpy import load_file

WEIGHTS = "model.safetensors"


def compare(directory: str, source: str) -> None:
    found, expected = (load_file(Path(root, WEIGHTS)) for root in (directory, source))
    assert found.keys() == expected.keys() and "embeddings.word_embeddings.weight" in found
    assert all(numpy.array_equal(found[name], expected[name]) for name in expected)
    subprocess.run(["diff", "-rq", directory, source], stdout=sys.stderr, check=True)


def from_cache(repository: str, commit: str, source: str) -> None:
    """Makes the calls that from_pretrained makes, and expects paths inside HF_HUB_CACHE."""
    snapshot = f"{constants.HF_HUB_CACHE}/models--{repository.replace('/', '--')}/snapshots/{commit}"
    for revision in (None, commit):
        assert hf.snapshot_download(repository, revision=revision) == snapshot
        for name in ("config.json", "1_Pooling/config.json", WEIGHTS):
            assert hf.hf_hub_download(repository, name, revision=revision) == f"{snapshot}/{name}"
            assert hf.try_to_load_from_cache(repository, name, revision=revision) == f"{snapshot}/{name}"
    # Loaders probe for optional files, and the client then tries to record their absence in the read-only cache.
    with TestCase().assertRaises(errors.EntryNotFoundError):
        hf.hf_hub_download(repository, "adapter_config.json")
    compare(snapshot, source)


def pinned(repository: str, *revisions: str) -> None:
    for revision in revisions:
        assert Path(hf.snapshot_download(repository, revision=revision), WEIGHTS).exists()
        assert Path(hf.hf_hub_download(repository, WEIGHTS, revision=revision)).exists()


def dataset(repository: str, source: str) -> None:
    subprocess.run(["diff", "-rq", hf.snapshot_download(repository, repo_type="dataset"), source], stdout=sys.stderr, check=True)
    rows = Path(source, "data/rows.bin").read_bytes()
    assert hf.HfFileSystem().cat_file(f"datasets/{repository}/data/rows.bin", start=5000, end=6000) == rows[5000:6000]
    entry, = hf.get_paths_info(repository, "data/rows.bin", repo_type="dataset")
    assert (entry.size, entry.xet_hash) == (len(rows), None)


def stand_in(repository: str, commit: str, source: str, gated: str, private: str, token: str, other_token: str) -> None:
    compare(hf.snapshot_download(repository), source)
    weights = Path(source, WEIGHTS).read_bytes()
    metadata = hf.get_hf_file_metadata(hf.hf_hub_url(repository, WEIGHTS, revision="refs/pr/1"))
    assert (metadata.commit_hash, metadata.etag, metadata.size) == (commit, hashlib.sha256(weights).hexdigest(), len(weights))
    listed = {file.rfilename: file for file in hf.model_info(repository, files_metadata=True).siblings}
    assert listed[WEIGHTS].lfs.sha256 == metadata.etag
    assert listed["vocab.txt"].blob_id == subprocess.check_output(["git", "hash-object", f"{source}/vocab.txt"], text=True).strip()
    assert hf.HfFileSystem().cat_file(f"{repository}/{WEIGHTS}", start=5000, end=6000) == weights[5000:6000]
    assert WEIGHTS in hf.list_repo_files(gated)
    for error, name, arguments in [
        (errors.RevisionNotFoundError, repository, {"revision": "absent"}),
        (errors.EntryNotFoundError, repository, {"subfolder": "absent"}),
        (errors.GatedRepoError, gated, {}),
        (errors.GatedRepoError, gated, {"token": other_token}),
        # The client reports a bare 401 as a missing repository only for https:// URLs.
        (errors.HfHubHTTPError, private, {}),
        (errors.RepositoryNotFoundError, private, {"token": other_token}),
    ]:
        with TestCase().assertRaises(error):
            hf.hf_hub_download(name, WEIGHTS, **arguments)
    for name in (gated, private):
        assert Path(hf.snapshot_download(name, token=token), WEIGHTS).exists()


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
