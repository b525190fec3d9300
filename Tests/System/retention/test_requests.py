"""`chunkctl retain`, and preheat entries with `retain`."""

import http.client
import json
import uuid
from contextlib import closing
from pathlib import Path

import pytest
import rig
from fleet.scene import MEBIBYTE, equal, without_indexer
from models.support import SAMPLES, TOKEN, WEIGHTS, expect_files

from .pools import PATIENCE

pytestmark = pytest.mark.long


def test_missing_holders_and_indexer(pools):
    worker, image = pools.add(), pools.app(mebibytes=1)
    pools.check_not_retainable(worker, image.reference, "has no holders")
    equal(pools.registry.sent[image.layers[0].digest], 0)
    (holder,) = pools.add_holders(1)
    with without_indexer(pools):
        assert (text := worker.text("retain", image.reference)).startswith("requested"), text
        pools.await_state(image.manifest, 0, "no_index", worker)
        pools.check_not_retainable(worker, image.reference, "while waiting for the lazy index", timeout=10)
    pools.await_state(image.manifest, 1)
    equal(pools.retain(holder, image.reference)["download"]["fetchedBytes"], 0)


def test_preheat_entry_follows_its_tag(pools):
    first = pools.registry.push("app:stable", [pools.layer(10 * MEBIBYTE)])
    preheat = {"file": pools.file("list", "[]"), "refresh": "10s"}
    pools.add_holders(3, preheat=preheat)
    worker = pools.add(preheat=preheat)
    pools.file("list", json.dumps([{"image": first.reference, "retain": True}]))
    worker.text("images", "--cluster", "--wait", "--timeout", f"{PATIENCE}s", first.reference)
    pools.await_state(first.manifest)
    equal(worker.images(), {})

    pools.night()
    second = pools.registry.push("app:stable", [pools.layer(10 * MEBIBYTE)])
    pools.await_state(second.manifest)
    for layer in (*first.layers, *second.layers):
        assert (copies := pools.registry.sent[layer.digest] / len(layer.blob)) < 1.05, f"the registry sent {copies:.2f} copies"
    pools.night(max(pools.holders, key=pools.stored))
    pools.check_morning(second)


def publish(pools, mebibytes, access):
    files = {"config.json": b"{}", WEIGHTS: pools.random.randbytes(mebibytes * MEBIBYTE + 1)}
    # The stand-in caches digests by path, across tests.
    directory = pools.fleet.directory / f"model-{uuid.uuid4()}"
    directory.mkdir()
    for name, content in files.items():
        (directory / name).write_bytes(content)
    pools.hub.restrict("test/model", access, [TOKEN])
    pools.hub.commit("test/model", directory)
    return "hf://test/model", files


def check_model(pools, reference, files, **sections):
    """A new node mounts it before it has the weights, which the Hub then has sent only once in all."""
    node = pools.add(hydrate={"enabled": False}, **sections)
    target = node.directory / "model"
    target.mkdir()
    node.text("mount", reference, target)
    assert (stored := pools.stored(node)) < 4 * MEBIBYTE, f"the mount has waited for {stored} bytes"
    expect_files(Path(f"{node.containerd.root}{target}"), files)
    check_sent_once(pools, files)


def check_sent_once(pools, files):
    excess = sum(entry["bytes"] for entry in pools.hub.log if entry.get("file") == WEIGHTS) - len(files[WEIGHTS])
    assert excess <= (len(pools.nodes) + 2) * SAMPLES, f"the Hub has sent {excess} bytes too many"


def test_model_larger_than_any_budget(pools):
    holders, (reference, files) = pools.add_holders(4, "56MiB"), publish(pools, 64, "public")
    equal(pools.retain(pools.add(), reference)["retention"]["copies"], 2)
    pools.night(holders[0])
    check_model(pools, reference, files)


def test_file_of_the_hub_service(pools):
    holders, (_, files) = pools.add_holders(4, "56MiB"), publish(pools, 64, "public")

    def download():
        port = rig.free_port()
        node = pools.add(hub={"listen": f"127.0.0.1:{port}"})
        rig.until(PATIENCE, "the service listens", lambda: rig.accepts(port))
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            connection.request("GET", f"/test/model/resolve/main/{WEIGHTS}")
            is_right = connection.getresponse().read() == files[WEIGHTS]
        assert is_right, "the service sent wrong bytes"
        return node

    pools.drain(download())
    pools.night(holders[0])
    download()
    check_sent_once(pools, files)


def test_gated_model(pools):
    (stranger,), (reference, files) = pools.add_holders(1), publish(pools, 12, "gated")
    hub = {"tokenFile": pools.file("token", TOKEN)}
    worker = pools.add(hub=hub)
    pools.check_not_retainable(worker, reference, "may not pull")
    pools.add_holders(2, hub=hub)
    pools.retain(worker, reference)
    equal(pools.stored(stranger), 0)
    pools.night()
    pools.check_not_retainable(stranger, reference, "gated")
    check_model(pools, reference, files, hub=hub)


def test_callers_token_on_a_holder(pools, monkeypatch):
    """The model is on the holder, unmounted, but only its caller may pull it."""
    (holder,), (reference, _) = pools.add_holders(1), publish(pools, 2, "gated")
    monkeypatch.setenv("HF_TOKEN", TOKEN)
    holder.text("prefetch", reference)
    pools.check_not_retainable(holder, reference, "may not pull")
