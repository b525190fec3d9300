"""Pairs of builds of one layer, from real wheels and Debian's packages. They are cached."""

import shutil
from collections.abc import Callable
from pathlib import Path

import rig
from rig import images

WHEELS = {"numpy": ("2.2.5", "2.2.6"), "pandas": ("2.2.2", "2.2.3"), "SQLAlchemy": ("2.0.40", "2.0.41"), "Django": ("5.2.1", "5.2.2"),
          "boto3": ("1.38.20", "1.38.21"), "botocore": ("1.38.20", "1.38.21"), "cryptography": ("45.0.2", "45.0.3"),
          "requests": ("2.32.3", "2.32.4")}
PACKAGES = ["libc6", "libssl3", "openssl", "perl-base", "libperl5.36", "perl-modules-5.36", "python3.11-minimal", "libpython3.11-stdlib",
            "git", "systemd"]


def wheels(release: int) -> Callable[[Path], None]:
    def install(root: Path) -> None:
        rig.run("python3", "-m", "pip", "install", "--quiet", "--only-binary", ":all:", "--ignore-installed", "--no-warn-conflicts",
                "--root", root, "--prefix", "/usr/local", *(f"{name}=={versions[release]}" for name, versions in WHEELS.items()),
                timeout=1800)
    return install


def packages(age: int) -> Callable[[Path], None]:
    """The latest version of each, or the one before it, among those in this machine's package lists."""
    def install(root: Path) -> None:
        for name in PACKAGES:
            versions = list(dict.fromkeys(line.split("|")[1].strip() for line in rig.run("apt-cache", "madison", name).splitlines()))
            if len(versions) < 2:
                raise rig.Failed(f"the package lists have only one version of {name}")
            rig.run("apt-get", "download", f"{name}={versions[age]}", cwd=root, timeout=600)
            package, = root.glob("*.deb")
            rig.run("dpkg", "--extract", package, root)
            package.unlink()
    return install


BUILDS = {"wheels": wheels(0), "wheels-again": wheels(0), "wheels-patched": wheels(1), "debian": packages(1), "debian-updated": packages(0)}
# The new build, and the one before it.
PREVIOUS = {"wheels-again": "wheels", "debian-updated": "debian", "wheels-patched": "wheels"}


def layout(name: str, cache: Path) -> Path:
    """The OCI layout of an image with only this layer."""
    path = cache / f"rebuild-{name}"
    if path.exists():
        return path
    rig.say(f"building {path}")
    partial, root = cache / "rebuild.partial", cache / "rebuild.root"
    for directory in (partial, root):
        shutil.rmtree(directory, ignore_errors=True)
    (partial / "blobs/sha256").mkdir(parents=True)
    root.mkdir()
    BUILDS[name](root)
    builder = images.Builder(partial)
    rig.run("tar", "--create", "--sort=name", "--numeric-owner", "--file", partial / "layer", "-C", root, ".")
    shutil.rmtree(root)
    builder.add_archive(partial / "layer")
    builder.write(["/bin/false"])
    partial.rename(path)
    return path
