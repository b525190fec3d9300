"""Models in an OCI registry. ORAS and Ollama use their real clients; the other formats are built from their specifications."""

import gzip
import json
import shutil

import rig
from rig.hub_cluster import REGISTRY, TIMEOUT

from .support import WEIGHTS, Files, Testbed, expect_equal, expect_files, expect_refusal, read_tree, sha256, tar


def test_oras(bed: Testbed) -> None:
    """files and a directory pushed by oras mount under the published digest, and can be selected and extracted"""
    files, reference = bed.model(5) | {"pooling/config.json": b"{}", "empty": b""}, f"{REGISTRY}/{bed.repository}:1"
    pushed = json.loads(rig.run(bed.program("oras"), "push", "--plain-http", "--format", "json", reference,
                                *(path.split("/")[0] for path in files), cwd=bed.write(files), env=bed.environment))
    target = bed.node.mount_point()
    expect_equal(bed.node.control("mount", reference, target)["manifestDigest"], pushed["digest"])
    expect_files(target, files)
    expect_equal(bed.node.control("verify", reference)["badChunks"], 0)
    selected = bed.node.control("mount", "--include", "*.safetensors", reference, bed.node.mount_point())
    for node in bed.nodes[:2]:
        expect_files(node.mount(selected["pinnedReference"]), {WEIGHTS: files[WEIGHTS]})
    fstab = bed.scratch / "fstab"
    persistent = bed.node.mount(selected["pinnedReference"], "--persist", LIBMOUNT_FSTAB=str(fstab))
    assert pushed["digest"] in fstab.read_text(), fstab.read_text()
    bed.node.control("umount", persistent, LIBMOUNT_FSTAB=str(fstab))
    bed.node.control("image", "extract", reference, bed.scratch / "out")
    expect_files(bed.scratch / "out", files)


def test_ollama(bed: Testbed) -> None:
    """MiniLM mounts as ollama pushes it: converted to GGUF, and with a layer per tensor"""
    def push(tag: str, *options: str) -> tuple[Files, list[tuple[str | None, bytes]]]:
        reference = f"{REGISTRY}/{bed.repository}:{tag}"
        for arguments in (["create", *options, reference], ["push", "--insecure", reference]):
            rig.run(program, *arguments, cwd=source, env=bed.environment | variables, timeout=TIMEOUT)
        manifest = json.loads((bed.scratch / f".ollama/models/manifests/{REGISTRY}/{bed.repository}/{tag}").read_text())
        layers = [(layer.get("name"), bed.registry_file(layer["digest"]).read_bytes()) for layer in manifest["layers"]]
        mounted = read_tree(bed.node.mount(reference))
        assert sorted(mounted.values()) == sorted(content for _, content in layers), sorted(mounted)
        return mounted, layers

    program, port = bed.program("ollama"), rig.free_port()
    variables = {"HOME": str(bed.scratch), "OLLAMA_HOST": f"127.0.0.1:{port}", "OLLAMA_NO_CLOUD": "1"}
    # ollama flattens subdirectories, so it could take 1_Pooling/config.json for the model's. modules.json refers to that file.
    source = shutil.copytree(bed.minilm, bed.scratch / "source", ignore=shutil.ignore_patterns("1_Pooling"))
    (source / "modules.json").write_text("[]")
    (source / "Modelfile").write_text(f"FROM {source}\nSYSTEM hello\nLICENSE one\nLICENSE two\nPARAMETER num_ctx 256\n")
    with bed.background([program, "serve"], **variables):
        rig.until(TIMEOUT, "ollama listens", lambda: rig.accepts(port))
        mounted, _ = push("gguf")
        expect_equal((mounted["model.gguf"][:4], mounted["system"], mounted["LICENSE"]), (b"GGUF", b"hello", b"one"))
        mounted, layers = push("tensors", "--experimental")
        assert len(layers) > 100 and all(mounted[name] == content for name, content in layers if name)


def test_modelpack(bed: Testbed) -> None:
    """a ModelPack has raw, tar and gzip layers"""
    raw, plain, zipped = bed.model(), {"extra/adapter.bin": bed.weights(1)}, {"extra/notes.md": b"notes"}
    layers = [*bed.raw_layers(raw), bed.push_blob(tar(plain), "application/vnd.cncf.model.weight.v1.tar", *plain)]
    diff_ids = [*(layer["digest"] for layer in layers), f"sha256:{sha256(tar(zipped))}"]
    layers.append(bed.push_blob(gzip.compress(tar(zipped)), "application/vnd.cncf.model.doc.v1.tar+gzip", *zipped))
    reference = bed.push_modelpack(layers, diff_ids)
    expect_files(bed.node.mount(reference), raw | plain | zipped)
    expect_files(bed.nodes[1].mount(reference, "--include", "extra/*"), plain | zipped)


def test_docker_model(bed: Testbed) -> None:
    """Docker Model Runner's layers are named after their media types"""
    shards, extra = [bed.weights(1), bed.weights(1)], {"config.json": b"{}"}
    for suffix, kind in (("gguf", "gguf.v3"), ("safetensors", "safetensors")):
        contents = [(shards[0], kind), (shards[1], kind), (tar(extra), "vllm.config.tar"), (b"terms", "license")]
        layers = [bed.push_blob(content, f"application/vnd.docker.ai.{name}") for content, name in contents]
        config = bed.push_blob(json.dumps({"config": {"format": suffix}}).encode(), "application/vnd.docker.ai.model.config.v0.1+json")
        named = {f"model-0000{number}-of-00002.{suffix}": shard for number, shard in enumerate(shards, 1)}
        expect_files(bed.node.mount(bed.push_manifest(config=config, layers=layers)), named | extra | {"LICENSE": b"terms"})


def test_hostile_manifests(bed: Testbed) -> None:
    """escaping paths, duplicates and false sizes are refused"""
    (layer,) = bed.raw_layers({"a": bed.weights(1)})
    for pattern, layers in [
        ("path", bed.raw_layers({"../outside": b"x"})),
        ("path", bed.raw_layers({"/absolute": b"x"})),
        ("twice|duplicate|more than once", [layer, *bed.raw_layers({"a": b"x"})]),
        ("directory", [layer, *bed.raw_layers({"a/b": b"x"})]),
        *(("size|large|bytes|digest|match", [layer | {"size": size}]) for size in (1 << 62, 0, layer["size"] - 1, layer["size"] + 1)),
    ]:
        expect_refusal(bed.node, pattern, bed.push_modelpack(layers))
    expect_equal(bed.node.images(), [])


def test_kitops_and_early_modelpack(bed: Testbed) -> None:
    """the tar layers of a ModelKit, and of ModelPack under its earlier name, are unpacked"""
    for family, kind in (("kitops.modelkit", "model"), ("cnai.model", "weight")):
        files = bed.model()
        layers = [bed.push_blob(tar({path: content}), f"application/vnd.{family}.{kind}.v1.tar") for path, content in files.items()]
        config = bed.push_blob(b"{}", f"application/vnd.{family}.config.v1+json")
        expect_files(bed.node.mount(bed.push_manifest(config=config, layers=layers)), files)
