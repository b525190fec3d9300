"""What a user does with an hf:// reference on one node."""

import json
import mmap
import os
import re
import signal
from pathlib import Path

import pytest
import rig
from rig import usage
from rig.hub_cluster import ENDPOINT, TIMEOUT

from .support import (
    DEBUG_LOG, MIB, MINILM, WEIGHTS, Testbed, expect_at_most, expect_equal, expect_error, expect_files, expect_refusal, invert_bytes)


def test_real_model(bed: Testbed) -> None:
    """MiniLM loads with safetensors, and with huggingface_hub from the hub-cache layout, online and offline"""
    commit = bed.hub.commit(MINILM, bed.minilm)
    bed.client("compare", bed.node.mount(f"hf://{MINILM}"), bed.minilm)
    bed.hub.log.clear()
    cache = bed.node.mount(f"hf://{MINILM}", "--layout", "hub-cache")
    for offline in "01":
        bed.client("from_cache", MINILM, commit, bed.minilm, HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE=offline)
    expect_equal(bed.origin_bytes(file=WEIGHTS), 0)


def test_revisions(bed: Testbed) -> None:
    """a branch and its commit have one digest on every node, and the printed reference survives a moved branch"""
    old, new = bed.model(), bed.model()
    commit = bed.publish(old)
    bed.publish(new, ref="refs/pr/1")
    reply = bed.node.control("mount", bed.reference, bed.node.mount_point())
    digest = reply["manifestDigest"]
    expect_equal(reply["commit"], commit)
    printed = bed.nodes[1].attempt("mount", f"{bed.reference}@{commit}", bed.nodes[1].mount_point())
    assert commit.encode() in printed.stdout and digest.encode() in printed.stdout, printed
    expect_files(bed.node.mount(f"{bed.reference}@refs/pr/1"), new)
    bed.publish(new)
    expect_files(bed.node.mount(bed.reference), new)
    expect_refusal(bed.nodes[2], digest[7:19], f"{bed.reference}@main@{digest}")
    expect_files(bed.nodes[2].mount(reply["pinnedReference"]), old)
    expect_files(bed.node.mount(bed.reference, "--digest", digest), old)
    expect_refusal(bed.node, "revision", f"{bed.reference}@absent")
    expect_refusal(bed.node, "private|not found|exist", f"{bed.reference}-absent")


def test_selection(bed: Testbed) -> None:
    """--include and --exclude decide what is downloaded and shown"""
    files = bed.model() | {"onnx/model.onnx": bed.weights(1), "onnx/config.json": b"{}", "pooling/config.json": b"[]"}
    bed.publish(files)
    target = bed.node.mount(bed.reference, "--include", "*.json", "--include", "*.safetensors", "--exclude", "onnx/")
    expect_files(target, {path: files[path] for path in ("config.json", "pooling/config.json", WEIGHTS)})
    expect_equal([entry for entry in bed.hub.log if "onnx" in entry["path"]], [])
    expect_files(bed.node.mount(bed.reference), files)
    expect_refusal(bed.node, "match|select", bed.reference, "--include", "*.gguf")


def test_unmatched_pattern(bed: Testbed) -> None:
    """a pattern that selects no file causes a warning, in either layout"""
    bed.publish(bed.model())
    for layout in ("flat", "hub-cache"):
        model = ["--include", "config.json", "--include", "*.safetensor", "--layout", layout, bed.reference]
        for command in (["image", "ls", *model], ["prefetch", *model], ["mount", *model, str(bed.node.mount_point())]):
            result = bed.node.attempt(*command)
            expect_equal((result.returncode, re.findall(rb"'(.*)' selects no file", result.stderr)), (0, [b"*.safetensor"]))


@pytest.mark.settings(DEBUG_LOG)
def test_token_origin(bed: Testbed) -> None:
    """the error for a malformed or rejected token names its variable or file"""
    bed.publish(bed.model(), "private")
    file = bed.scratch / "token"
    for token, problem in (("two words", "is malformed"), ("unknown", "does not give access")):
        for variable in ("HF_TOKEN", "HUGGING_FACE_HUB_TOKEN"):
            expect_refusal(bed.node, f"from {variable} {problem}", bed.reference, **{variable: token})
        file.write_text(token)
        expect_refusal(bed.node, re.escape(f"from {file} {problem}"), bed.reference, HF_TOKEN_PATH=str(file))


def test_readable_errors(bed: Testbed) -> None:
    """errors of image ls and cat name the model once, and its files as they are spelled"""
    bed.publish({"模型.txt": b"a"})
    for command in ("ls", "cat"):
        message = bed.node.attempt("image", command, "--include", "*.gguf", bed.reference, "a").stderr.decode()
        assert message.count(bed.reference) == 1 and "'模型.txt'" in message, message


def test_image_column(bed: Testbed) -> None:
    """tables abbreviate a pinned reference, and JSON does not"""
    commit = bed.publish(bed.model())
    pinned = bed.nodes[1].control("prefetch", bed.reference)["pinnedReference"]
    bed.node.mount(pinned)
    table = bed.node.attempt("images").stdout.decode()
    assert f"{bed.reference}@{commit[:8]}…  " in table, table
    assert pinned in json.dumps(bed.node.control("images"))


def test_files_by_digest(bed: Testbed) -> None:
    """image cat reads a version by its digest after the branch has moved"""
    files = bed.model()
    bed.publish(files)
    digest = bed.node.control("prefetch", bed.reference)["manifestDigest"]
    bed.publish(bed.model())
    expect_equal(bed.node.attempt("image", "cat", digest, "config.json").stdout, files["config.json"])
    bed.node.control("prefetch", bed.reference)
    expect_equal(bed.node.attempt("image", "cat", digest, "config.json").stdout, files["config.json"])


def test_unusual_files(bed: Testbed) -> None:
    """empty files, equal files, sizes at block and chunk boundaries, and names that need escaping"""
    files = {f"{size}.bin": bed.generator.randbytes(size) for size in (0, 1, 55, 64, 4095, 4096, MIB - 1, MIB, MIB + 1, 4 * MIB)}
    files["copy/of.bin"] = files[f"{MIB + 1}.bin"]
    files["zeros.bin"] = bytes(3 * MIB)
    files["large.json"] = bed.weights(5)
    names = ["a b+c%20#?&.bin", 'quote".txt', "模型/é.txt", "模型/e\u0301.txt", ".gitattributes", ".wh.1.bin", "n" * 255, "a/b/c/d/e"]
    files |= {name: name.encode() for name in names}
    bed.publish(files)
    for node in bed.nodes[:2]:
        expect_files(node.mount(bed.reference), files)


def test_many_files(bed: Testbed) -> None:
    """a model has more files than an image may have layers, and a peer serves all of them"""
    files = {f"model-{number:05}.safetensors": bed.weights(0) for number in range(600)}
    bed.publish(files)
    expect_files(bed.node.mount(bed.reference), files)
    bed.hub.log.clear()
    expect_files(bed.nodes[1].mount(bed.reference), files)
    expect_equal(bed.origin_bytes(kind="cdn"), 0)
    expect_equal([log for log in bed.logs() if "cannot be served to peers" in log.read_text(errors="replace")], [])


def test_lifecycle(bed: Testbed) -> None:
    """prefetch, pin, verify, unpin and image rm take the reference"""
    node, files = bed.node, bed.model(3)
    size = len(files[WEIGHTS])
    bed.publish(files)
    arguments = ["--exclude", "*.md", bed.reference]
    del files["README.md"]
    node.control("prefetch", *arguments)
    node.control("pin", *arguments)
    expect_equal(node.control("gc")["removed"], [])
    reply = node.control("verify", *arguments)
    expect_equal((reply["checkedChunks"], reply["absentChunks"], reply["badChunks"]), (5, 0, 0))
    invert_bytes(node.blobs(size)[0], MIB, size - 1)
    bed.restart(node)
    expect_equal(node.control("verify", "--repair", *arguments)["repairedChunks"], 2)
    bed.hub.log.clear()
    target = node.mount(bed.reference, *arguments[:2])
    expect_files(target, files)
    expect_equal(bed.origin_bytes(file=WEIGHTS), 0)
    node.control("umount", target)
    expect_error(node, "pinned", "image", "rm", *arguments)
    node.control("unpin", *arguments)
    node.control("image", "rm", *arguments)
    rig.until(TIMEOUT, "the file is removed", lambda: not node.blobs(size))


def test_without_mount(bed: Testbed) -> None:
    """image ls, inspect, cat and extract download only what they need"""
    files = bed.model() | {"sub/empty": b""}
    commit = bed.publish(files)
    entries = bed.node.control("image", "ls", "-R", bed.reference, HF_ENDPOINT=ENDPOINT)["entries"]
    expect_equal({entry["path"].lstrip("/") for entry in entries}, {*files, "sub"})
    assert commit in json.dumps(bed.node.control("image", "inspect", bed.reference))
    expect_equal(bed.node.attempt("image", "cat", bed.reference, "/config.json").stdout, files["config.json"])
    expect_equal(bed.origin_bytes(file=WEIGHTS), 0)
    expect_equal(bed.node.attempt("image", "cat", bed.reference, WEIGHTS).stdout, files[WEIGHTS])
    bed.node.control("image", "extract", "--exclude", "*.md", bed.reference, bed.scratch / "out")
    del files["README.md"]
    expect_files(bed.scratch / "out", files)


def test_persist(bed: Testbed) -> None:
    """the fstab line of --persist mounts the same files after a reboot, while the Hub refuses every request"""
    node, files, fstab = bed.node, bed.model(), bed.scratch / "fstab"
    bed.publish(files)
    target = node.mount(bed.reference, "--persist", "--exclude", "*.md", "--exclude", "a, b", LIBMOUNT_FSTAB=str(fstab))
    del files["README.md"]
    bed.script("scenarios/reboot", node.number)
    bed.hub.log.clear()
    bed.restart(node)
    assert not os.path.ismount(target)
    bed.hub.options.api_limit = bed.hub.options.resolve_limit = 0
    bed.hub.options.window = 1
    (line,) = json.loads(rig.run("findmnt", "--json", "--fstab", "--tab-file", fstab))["filesystems"]
    helper = re.sub(r"/usr/\S*bin/chunkctl", f"{rig.PROGRAMS}/chunkctl", Path(rig.TOP, "packaging/systemd/mount.chunkd").read_text())
    rig.run("sh", "-c", helper, "mount.chunkd", line["source"], line["target"], "-o", line["options"], env=bed.environment, timeout=TIMEOUT)
    expect_files(target, files)
    expect_equal(bed.hub.log, [])
    node.control("umount", target, LIBMOUNT_FSTAB=str(fstab))
    expect_equal(fstab.read_text(), "")


def test_preheat(bed: Testbed) -> None:
    """the preheat list takes the reference"""
    def reload(extra: str) -> None:
        for node, config in configs.items():
            node.config.write_text(config + extra)
            os.kill(int((node.directory / "agent.pid").read_text()), signal.SIGHUP)

    def is_emptied() -> bool:
        for node in bed.nodes:
            node.clear()
        return not any(node.images() for node in bed.nodes)

    files, configs = bed.model(), {node: node.config.read_text() for node in bed.nodes}
    bed.publish(files)
    reference = f"{bed.reference}?include=*.safetensors"
    reload(f'preheat.images: ["{reference}"]\n')
    rig.until(TIMEOUT, "preheating begins", bed.node.images)
    bed.node.control("images", "--cluster", "--wait", "--timeout", "90s", reference)
    expect_equal([node.resident_bytes() for node in bed.nodes], [len(files[WEIGHTS])] * 3)
    expect_files(bed.node.mount(reference), {WEIGHTS: files[WEIGHTS]})
    reload("")
    rig.until(TIMEOUT, "the model is no longer kept", is_emptied)


def test_direct_io(bed: Testbed) -> None:
    """a complete large file supports O_DIRECT, and is in the page cache once"""
    files = bed.model(64)
    size = len(files[WEIGHTS])
    bed.publish(files)
    target = bed.node.mount(bed.reference)
    with open(os.open(target / WEIGHTS, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file, mmap.mmap(-1, 2 * MIB) as buffer:
        for offset in (0, 5 * MIB + 4096, 63 * MIB):
            count = os.preadv(file.fileno(), [buffer], offset)
            assert buffer[:count] == files[WEIGHTS][offset:offset + 2 * MIB], offset
    expect_files(target, files)
    copies = [target / WEIGHTS, *bed.node.blobs(size)]
    expect_equal(len(copies), 2)
    rig.until(TIMEOUT, "only one copy is cached", lambda: usage.cached_bytes(copies) <= 1.25 * size)
    expect_at_most(bed.origin_bytes(file=WEIGHTS), size)


def test_disk_image(bed: Testbed) -> None:
    """with chunkd's rule, udev does not take a model's file for a disk of the host"""
    def probe(*rules: Path) -> list[str]:
        # udevadm writes links and a database even for a test.
        script = """mount -t tmpfs none /run; mkdir -p /run/udev/rules.d /run/dev
                    cp -a /dev/$0 /dev/null /run/dev; mount --bind /run/dev /dev
                    for rule; do cp "$rule" /run/udev/rules.d; done; udevadm test /sys/block/$0"""
        outputs = [rig.run("unshare", "--mount", "sh", "-ec", script, device, *rules, timeout=TIMEOUT) for device in devices]
        return re.findall(r"^ID_FS_TYPE=(.*)", "".join(outputs), re.MULTILINE)

    disk = bed.scratch / "disk"
    rig.run("mkfs.ext4", "-q", disk, "20M")
    bed.publish({WEIGHTS: disk.read_bytes()})
    digest = bed.node.control("mount", bed.reference, bed.node.mount_point())["manifestDigest"].removeprefix("sha256:")
    (blob,) = bed.node.blobs(20 * MIB)
    loops = json.loads(rig.run("losetup", "--list", "--json"))["loopdevices"]
    devices = [Path(loop["name"]).name for loop in loops if re.search(f"{blob.parent.name}|{digest}", loop["back-file"] or "")]
    assert "ext4" in probe(), loops
    expect_equal(probe(Path(rig.TOP, "packaging/systemd/59-chunkd.rules")), [])


def test_pinned_revision_in_cache(bed: Testbed) -> None:
    """offline code that pins the tag or the commit finds it, also by the printed reference and beside a second model"""
    commit, cache = bed.publish(bed.model(), ref="v2"), bed.scratch / "cache"
    bed.publish(bed.model(), suffix="-adapter")
    printed = bed.node.control("mount", "--layout", "hub-cache", f"{bed.reference}@v2", bed.node.mount_point())["pinnedReference"]
    bed.publish(bed.model(), ref="v2")
    cache.mkdir()
    for reference in (printed, f"{bed.reference}-adapter?layout=hub-cache"):
        directory, = bed.nodes[1].mount(reference).iterdir()
        (cache / directory.name).symlink_to(directory)
    for version in bed.versions():
        bed.client("pinned", bed.repository, "v2", commit, HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE="1", **version)
    bed.client("pinned", f"{bed.repository}-adapter", "main", HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE="1")


def test_digest_of_earlier_release(bed: Testbed) -> None:
    """a reference that 45590e44 printed for the layout hub-cache gives the files that it gave then"""
    commit = bed.hub.commit("test/released", bed.write({"config.json": b"{}", WEIGHTS: b"weights"}), ref="v2")
    digest = "sha256:2dced5914bd99d826bc59bce7be5df31fffc49604ebaf40512f1f422658a2eba"
    expect_files(bed.node.mount(f"hf://test/released@{commit}@{digest}?layout=hub-cache") / "models--test--released", {
        "refs/main": commit.encode(), f"snapshots/{commit}/config.json": b"{}", f"snapshots/{commit}/{WEIGHTS}": b"weights"})
