"""The real model, and images derived from the real ones. Whatever needs the network or takes long is cached."""

import json
import os
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import rig
import rows
from rig import hub_cluster, images

CACHE = Path("/var/tmp/chunkd-bench-images")
MODEL = "google/flan-t5-base"
# In a recipe of `rig.images`, the layer above the base and the runtime.
LIBRARIES = 2
DAY = 86_400


def prepare(cache: Path) -> None:
    for name in rows.IMAGES:
        images.layout(name, cache)
    rebuilt(images.layout("python", cache))


def hub_client() -> list[str]:
    """The command `hf`."""
    return [str(hub_cluster.prepare("venv") / "venv/bin/python3"), "-m", "huggingface_hub.cli.hf"]


def model(cache: Path) -> Path:
    """The model's files, with its weights only as safetensors."""
    path = cache / MODEL.split("/")[1]
    if not path.exists():
        rig.say(f"downloading {MODEL} to {path}")
        partial = cache / f"{path.name}.partial"
        patterns = [word for suffix in ("json", "md", "model", "safetensors") for word in ("--include", f"*.{suffix}")]
        variables = {"HF_HOME": f"{rig.WORK}/hub", "HF_HUB_DISABLE_UPDATE_CHECK": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
        rig.run(*hub_client(), "download", "--quiet", MODEL, "--local-dir", partial, *patterns, env=os.environ | variables, timeout=1800)
        shutil.rmtree(partial / ".cache")
        partial.rename(path)
    return path


class Variant:
    """A new OCI layout that starts with the layers of another."""

    def __init__(self, base: Path, path: Path) -> None:
        shutil.rmtree(path, ignore_errors=True)
        (path / "blobs/sha256").mkdir(parents=True)
        self.base, self.path, self.builder = base, path, images.Builder(path)
        self.manifest = json.loads(self.blob(json.loads((base / "index.json").read_text())["manifests"][0]).read_text())
        self.config = json.loads(self.blob(self.manifest["config"]).read_text())
        for layer in self.manifest["layers"]:
            (path / self.blob(layer).relative_to(base)).symlink_to(self.blob(layer).resolve())

    def blob(self, descriptor: dict[str, Any]) -> Path:
        return self.base / "blobs" / str(descriptor["digest"]).replace(":", "/")

    def set_layer(self, position: int, tar: Path) -> None:
        """Replaces a layer, or appends one."""
        self.config["rootfs"]["diff_ids"][position:position + 1] = [images.digest(tar)]
        rig.run("pigz", "--no-name", tar, timeout=3600)
        self.manifest["layers"][position:position + 1] = [self.builder.add_blob(tar.with_suffix(".gz"), "layer.v1.tar+gzip")]

    def write(self) -> Path:
        self.manifest["config"] = self.builder.add_document("config.v1+json", **self.config)
        manifest = self.builder.add_document("manifest.v1+json", **self.manifest)
        (self.path / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
        shutil.copy(self.base / "oci-layout", self.path)
        return self.path


def rebuilt(base: Path) -> Path:
    """The image as if its libraries were installed again a day later: the same files with other times."""
    path = base.with_name(f"{base.name}-rebuilt")
    if not path.exists():
        rig.say(f"building {path}")
        variant = Variant(base, path.with_suffix(".partial"))
        tar, old = variant.path / "layer", variant.blob(variant.manifest["layers"][LIBRARIES])
        with (subprocess.Popen(["unpigz", "--stdout", old], stdout=subprocess.PIPE) as unpacker,
              tarfile.open(fileobj=unpacker.stdout, mode="r|") as source, tarfile.open(tar, "w", format=tarfile.GNU_FORMAT) as target):
            for entry in source:
                entry.mtime += DAY
                target.addfile(entry, source.extractfile(entry) if entry.isreg() else None)
        variant.set_layer(LIBRARIES, tar)
        variant.write().rename(path)
    return path
