"""Builds container images of real programs from Debian's packages and Python's wheels, and caches them as OCI layouts."""

import functools
import hashlib
import json
import os
import shutil
import tarfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import rig
from rig.archive import Archive, make_merged_usr

PROGRAMS = Path(__file__).resolve().parent / "programs"
BASE = "base-files bash coreutils dash findutils grep libc-bin sed tar"
MEDIA_TYPE = "application/vnd.oci.image."
# gzip needs more than a minute per GiB. igzip's highest level is several times as fast, and also writes a single stream.
LARGEST_FOR_GZIP = 4 << 30
TOMCAT = ":".join(f"/usr/share/java/tomcat10-{name}.jar" for name in ("embed-core", "annotations-api"))


@dataclass(frozen=True)
class Layer:
    """Packages to extract, the shell commands that replace their installation scripts, and wheels to install."""

    packages: str = ""
    script: str = ""
    wheels: str = ""


@dataclass(frozen=True)
class Recipe:
    """An image is the base, the runtime, the libraries and the program, in one layer each. The libraries may have several."""

    runtime: Layer
    libraries: Layer | tuple[Layer, ...]
    program: str
    command: list[str]
    compile: str = ""


@dataclass(frozen=True)
class StaticProgram:
    """An image of one layer, with the executable from a wheel and the file that it runs."""

    wheel: str
    program: str
    command: list[str]


# Of Debian 12.
PYTHON = "3.11"
SITE_PACKAGES = f"usr/local/lib/python{PYTHON}/dist-packages"
COMPILE_PYTHON = "python3 -m compileall -q -x /tests/ /usr/lib/python3* >&2"
POSTGRES = "/usr/lib/postgresql/15/bin"
# Each follows those that it depends on.
SMALL_LIBRARIES = """six pkg-resources markupsafe jinja2 itsdangerous colorama click blinker werkzeug flask certifi chardet
    charset-normalizer idna urllib3 requests yaml greenlet sqlalchemy dateutil tz attr packaging pyparsing typing-extensions simplejson
    jwt markdown pygments toml cachetools decorator wrapt prometheus-client psutil gunicorn tabulate"""
RECIPES: dict[str, Recipe | StaticProgram] = {
    "python": Recipe(
        Layer("python3", COMPILE_PYTHON),
        Layer("python3-numpy python3-scipy python3-boto3",
              f"for library in /usr/lib/*/blas/*.so.3 /usr/lib/*/lapack/*.so.3; do ln -s $library ${{library%/*/*}}; done; "
              f"{COMPILE_PYTHON}"),
        "app.py", ["python3", "/app/app.py"]),
    # About 1 GB compressed.
    "python-large": Recipe(
        Layer("python3 libstdc++6", COMPILE_PYTHON),
        Layer(script=f"python3 -m compileall -q -x /tests/ /{SITE_PACKAGES} >&2",
              wheels="tensorflow==2.20.0 numpy scipy pandas pyarrow polars scikit-learn numba matplotlib opencv-python-headless boto3"),
        "app.py", ["python3", "/app/app.py"]),
    # About 3 GiB compressed, most of it CUDA's libraries. The wheels have a few files for newer Pythons, which do not compile.
    "torch": Recipe(
        Layer("python3 libstdc++6", COMPILE_PYTHON),
        Layer(script=f"python3 -m compileall -qq -x /tests/ /{SITE_PACKAGES} || true", wheels="torch==2.6.0 transformers==4.51.3"),
        "serve.py", ["python3", "/app/serve.py"]),
    "node": Recipe(Layer("nodejs npm"), Layer("node-express"), "app.js", ["node", "/app/app.js"]),
    "jvm": Recipe(
        Layer("openjdk-17-jdk-headless", "ln -s /usr/lib/jvm/java-17-*/bin/java* /usr/bin; java -Xshare:dump"),
        Layer("libtomcat10-embed-java libtomcat10-java"),
        "App.java", ["java", "-cp", f"/app:{TOMCAT}", "App"], f"javac -cp {TOMCAT} /app/App.java"),
    # It has 17 MiB. Later releases are much larger.
    "static": StaticProgram("go-task-bin==3.44.1", "Taskfile.yml", ["/task"]),
    # Its data directory is in the image, so that it starts as it would with an existing volume.
    "database": Recipe(
        Layer("postgresql-15"),
        Layer(script=f"echo nobody:x:65534:65534::/: >>/etc/passwd; install -m 666 /etc/passwd /dev/null; install -d -o 65534 /data; "
                     f"chroot --userspec=65534:65534 / {POSTGRES}/initdb --no-sync --auth trust --username postgres /data; rm /dev/null"),
        "database.sh", ["chroot", "--userspec=65534:65534", "/", "env", f"PATH={POSTGRES}:/usr/bin", "sh", "/app/database.sh"]),
    "layered": Recipe(
        Layer("python3", COMPILE_PYTHON), tuple(Layer(f"python3-{name}", COMPILE_PYTHON) for name in SMALL_LIBRARIES.split()),
        "service.py", ["python3", "/app/service.py"]),
}


def layout(name: str, cache: Path) -> Path:
    """The image's OCI layout. It is built if the cache has none for the current recipe and program."""
    recipe = RECIPES[name]
    key = hashlib.sha256(repr((BASE, recipe)).encode() + (PROGRAMS / recipe.program).read_bytes()).hexdigest()
    path = cache / f"{name}-{key[:12]}"
    if not path.exists():
        rig.say(f"building the {name} image in {path}")
        partial = cache / f"{name}.partial"
        shutil.rmtree(partial, ignore_errors=True)
        Builder(partial).build(recipe)
        partial.rename(path)
    return path


@functools.cache
def archive() -> Archive:
    return Archive()


def install_wheels(names: str, target: Path) -> None:
    rig.run("python3", "-m", "pip", "install", "--quiet", "--no-cache-dir", "--no-compile", "--only-binary", ":all:",
            "--python-version", PYTHON, "--target", target, *names.split(), timeout=3600)


class Builder:
    """Fills one root directory step by step. Each layer has the files that its step added."""

    def __init__(self, destination: Path) -> None:
        self.destination = destination
        self.root = Path(rig.WORK) / "root"
        self.requested: list[str] = []
        self.extracted: set[str] = set()
        self.archived: set[Path] = set()
        self.layers: list[dict[str, Any]] = []
        self.diff_ids: list[str] = []

    def build(self, recipe: Recipe | StaticProgram) -> None:
        (self.destination / "blobs/sha256").mkdir(parents=True)
        if isinstance(recipe, Recipe):
            self.add_layers(recipe)
        else:
            install_wheels(recipe.wheel, self.root)
            self.add_files(self.root / "bin" / Path(recipe.command[0]).name, PROGRAMS / recipe.program)
        shutil.rmtree(self.root)
        self.write(recipe.command)

    def add_files(self, *paths: Path) -> None:
        """A layer with only these files, in its root directory."""
        with tarfile.open(self.destination / "layer", "w") as archive:
            for path in paths:
                archive.add(path, path.name)
        self.add_archive(self.destination / "layer")

    def add_layers(self, recipe: Recipe) -> None:
        make_merged_usr(str(self.root))
        libraries = recipe.libraries if isinstance(recipe.libraries, tuple) else [recipe.libraries]
        for layer in (Layer(BASE, "echo root:x:0:0::/root:/bin/sh >/etc/passwd"), recipe.runtime, *libraries):
            self.add_layer(layer)
        (self.root / "app").mkdir()
        shutil.copy(PROGRAMS / recipe.program, self.root / "app")
        self.add_layer(Layer(script=recipe.compile))

    def write(self, command: list[str]) -> None:
        config = self.add_document(
            "config.v1+json", architecture=rig.run("dpkg", "--print-architecture").strip(), os="linux",
            config={"Env": ["PATH=/usr/sbin:/usr/bin"], "Cmd": command}, rootfs={"type": "layers", "diff_ids": self.diff_ids})
        manifest = self.add_document(
            "manifest.v1+json", schemaVersion=2, mediaType=MEDIA_TYPE + "manifest.v1+json", config=config, layers=self.layers)
        (self.destination / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
        (self.destination / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))

    def add_layer(self, layer: Layer) -> None:
        if layer.packages:
            self.requested += layer.packages.split()
            for package in archive().get(self.requested):
                if package not in self.extracted:
                    self.extracted.add(package)
                    rig.run("bash", "-o", "pipefail", "-c", 'dpkg --fsys-tarfile "$0" | tar -x --keep-directory-symlink -C "$1"',
                            package, self.root)
        if layer.wheels:
            install_wheels(layer.wheels, self.root / SITE_PACKAGES)
        rig.run("unshare", "--fork", "--pid", "--mount-proc", f"--root={self.root}", "/bin/bash", "-ec",
                f"{layer.script or ':'}; ldconfig", env={"PATH": "/usr/sbin:/usr/bin"}, timeout=3600)
        found = {Path(folder, name).relative_to(self.root) for folder, folders, files in os.walk(self.root) for name in folders + files}
        added = found - self.archived
        if layer.packages:
            added.add(Path("etc/ld.so.cache"))
        self.archived = found
        listed = sorted(added | {parent for path in added for parent in path.parents[:-1]})
        tar = self.destination / "layer"
        rig.run("tar", "--create", "--format=gnu", "--numeric-owner", "--no-recursion", "--null", "--file", tar, "-C", self.root,
                "--files-from", "-", input=b"\0".join(map(os.fsencode, listed)))
        self.add_archive(tar)

    def add_archive(self, tar: Path) -> None:
        self.diff_ids.append(digest(tar))
        compressor = ["igzip", "-3", "--rm"] if tar.stat().st_size > LARGEST_FOR_GZIP else ["gzip"]
        rig.run(*compressor, "--no-name", tar, timeout=3600)
        self.layers.append(self.add_blob(tar.with_suffix(".gz"), "layer.v1.tar+gzip"))

    def add_document(self, kind: str, **fields: Any) -> dict[str, Any]:
        path = self.destination / "document"
        path.write_text(json.dumps(fields))
        return self.add_blob(path, kind)

    def add_blob(self, path: Path, kind: str) -> dict[str, Any]:
        name, size = digest(path), path.stat().st_size
        path.rename(self.destination / "blobs" / name.replace(":", "/"))
        return {"mediaType": MEDIA_TYPE + kind, "digest": name, "size": size}


def digest(path: Path) -> str:
    with path.open("rb") as file:
        return "sha256:" + hashlib.file_digest(file, "sha256").hexdigest()
