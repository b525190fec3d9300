"""Runs real tools in containers and on the node, on chunkd and on overlayfs, and compares their output.

The first run builds an image from Debian's packages.
"""

import difflib
import hashlib
import json
import os
import shutil
from pathlib import Path

import pytest
import rig
from rig import images
from rig.memory_registry import Layer, layers_of

from .scene import served, user_namespaces

pytestmark = pytest.mark.long

# Each project has a copy of hard links, as pnpm, uv and conda leave them.
PROJECTS = r"""
mkdir -p /store/{js,py/sample,c,java}; cd /store
for n in $(seq 50); do
    echo "module.exports = $n" >js/m$n.js
    echo "VALUE = $n" >py/sample/m$n.py
    printf '#pragma once\nstatic const int v%02d = %02d;\n' $n $((n % 8)) >c/h$n.h
    echo "class C$n { static int value = $n; }" >java/C$n.java
done
echo '{"name": "sample", "version": "1.0.0"}' >js/package.json
echo 'from setuptools import setup; setup(name="sample", version="1", packages=["sample"])' >py/setup.py
touch py/sample/__init__.py
{ seq -f '#include "h%g.h"' 50; echo "#include <stdio.h>"; echo "int main() { printf(\"%d\\n\", $(seq -s + -f v%02g 50)); }"; } >c/main.c
cat >java/Main.java <<'END'
import java.nio.file.*;
import java.nio.file.attribute.BasicFileAttributes;
import java.util.*;
public class Main {
    public static void main(String[] arguments) throws Exception {
        Set<Object> keys = new HashSet<>();
        Set<Long> devices = new HashSet<>();
        for (Path path : Files.walk(Path.of("/usr/share")).toList()) {
            keys.add(Files.readAttributes(path, BasicFileAttributes.class, LinkOption.NOFOLLOW_LINKS).fileKey());
            devices.add((Long) Files.getAttribute(path, "unix:dev", LinkOption.NOFOLLOW_LINKS));
        }
        System.out.println(keys.size() + " files on " + devices.size() + " devices; " + C50.value);
        System.out.println(Files.isSameFile(Path.of("/store/c/h1.h"), Path.of("/app/c/h1.h")));
    }
}
END
cp -rl /store /app; cp -r /store /repository; cd /repository
git init -q; git add .; git -c user.name=a -c user.email=a@example.org commit -qm first
"""
LAYERS = [
    images.Layer(images.BASE + " diffutils gzip", "echo root:x:0:0::/root:/bin/sh >/etc/passwd"),
    images.Layer("git rsync npm python3-pip python3-setuptools python3-wheel"),
    images.Layer("gcc libc6-dev openjdk-17-jdk-headless", "ln -s /usr/lib/jvm/java-17-*/bin/{java,javac,jar} /usr/bin"),
    images.Layer(script=PROJECTS.strip()),
]
PRELUDE = """
export HOME=/tmp LC_ALL=C SOURCE_DATE_EPOCH=1000000000
sums() { (cd "$1"; find . -type f -print0 | sort -z | xargs -0 sha256sum); }
"""
TOOLS = {
    "npm": """
        cd /app/js; npm pack --silent --offline --pack-destination /tmp; tar -xf /tmp/sample-1.0.0.tgz -C /tmp; sums /tmp/package
        mkdir /tmp/user; cd /tmp/user; npm install --silent --offline --no-audit /tmp/sample-1.0.0.tgz; sums node_modules/sample
        node -e 'const fs = require("fs"), names = fs.readdirSync("/usr/bin")
            console.log(names.length, new Set(names.map(name => fs.lstatSync("/usr/bin/" + name).ino)).size)
            fs.cpSync("/app/js", "/app/c", {recursive: true})'; sums /app/c""",
    "pip": """
        cd /app/py; pip wheel -q --no-index --no-build-isolation -w /tmp .; sha256sum /tmp/*.whl
        pip install -q --no-index --no-compile --target /opt/site /tmp/*.whl; sums /opt/site/sample
        python3 -c 'import os, sqlite3; sqlite3.connect(":memory:").execute("select ?", [os.stat("/usr/bin/tar").st_ino])'""",
    "git": """
        cd /repository; git status --short; git fsck --strict; git clone -q . /tmp/clone; sums /tmp/clone/js
        chmod +x c/h1.h; git mv js/m1.js c; echo 1 >>py/setup.py; git add -A; git status --short; git write-tree
        git gc -q; git fsck --strict --no-dangling""",
    "tar": """
        tar --sort=name --one-file-system -cf - -C / app store usr/bin usr/include | sha256sum
        tar -cf /tmp/a.tar -C / app store; tar -xf /tmp/a.tar -C /; tar -df /tmp/a.tar -C /; sums /app""",
    "rsync": """
        rsync -aHx /app /store /usr/bin /tmp/copy/; find /tmp/copy -type f -printf '%P %n %s %m %T@\\n' | sort; sums /tmp/copy/app
        rsync -aHx --delete /store/c/ /app/js/; sums /app/js""",
    "find": """
        find /usr /app /store -xdev ! -type d -printf '%p %y %m %n %s %U:%G %T@ %l\\n' | sort
        find / -xdev -samefile /store/js/m1.js | sort
        find /usr /app -printf '%D\\n' | sort -u | wc -l
        du -xs --inodes /usr /app /store""",
    "java": """
        cd /app/java; javac -d /tmp/classes *.java; sums /tmp/classes; jar cfe /tmp/main.jar Main -C /tmp/classes .
        java -jar /tmp/main.jar""",
    "gcc": "cd /app/c; gcc -O2 -o main main.c; ./main; sha256sum main; gcc -M main.c",
}


def layers():
    path = Path(rig.TOP, ".build/images", "tools-" + hashlib.sha256(repr(LAYERS).encode()).hexdigest()[:12])
    if not (path / "index.json").exists():
        shutil.rmtree(path, ignore_errors=True)
        builder = images.Builder(path)
        (path / "blobs/sha256").mkdir(parents=True)
        images.make_merged_usr(str(builder.root))
        (builder.root / "dev").mkdir()
        rig.run("cp", "-a", "/dev/null", "/dev/urandom", builder.root / "dev")
        for layer in LAYERS:
            builder.add_layer(layer)
        shutil.rmtree(builder.root)
        builder.write(["bash"])
    return layers_of(path)


def output(containerd, image, script, has_user_namespace):
    with containerd.container(image, ["sleep", "3600"], has_user_namespace) as container:
        return containerd.execute(container, "bash", "-eo", "pipefail", "-c", PRELUDE + script).splitlines()


@pytest.fixture(scope="module")
def image(scene, baseline):
    found = scene.image(*layers(), is_indexed=True)
    baseline.pull(found)
    return found


@pytest.fixture
def node(use_host):
    with use_host("tools") as found:
        yield found


@pytest.fixture
def host(node, image):
    if image.manifest not in node.images():
        node.containerd.pull(image)
        with node.containerd.snapshot(image.chains[-1]) as mount:
            assert all(served(mount)), mount
    return node


@pytest.mark.parametrize("tool", TOOLS)
def test_tool(baseline, host, image, tool):
    for has_user_namespace in user_namespaces():
        expected = output(baseline, image, TOOLS[tool], has_user_namespace)
        assert expected, f"{tool} printed nothing"
        ours = output(host.containerd, image, TOOLS[tool], has_user_namespace)
        found = list(difflib.unified_diff(expected, ours, "overlayfs", "chunkd", n=0, lineterm=""))
        assert not found, "\n".join([tool + " in a user namespace" * has_user_namespace, *found[:12]])


def test_signed_numbers(baseline, host, image):
    script = """python3 -c 'import os, sqlite3, sys; number = os.stat(sys.argv[1]).st_ino
print(sqlite3.connect(":memory:").execute("select ?", [number]).fetchone() == (number,))' """
    assert output(baseline, image, script + "/usr/bin/tar", False) == ["True"]
    assert output(host.containerd, image, "touch /new; " + script + "/new", False) == ["True"]
    for has_user_namespace in user_namespaces():
        assert output(host.containerd, image, script + "/usr/bin/tar", has_user_namespace) == ["True"]


def trivy(containerd, *target):
    """The packages that Trivy finds, each with its version and the diff ID of its layer. A bill of materials needs no database."""
    program = Path(rig.run(f"{rig.TOP}/cluster/kubernetes/programs", "clients").strip(), "trivy")
    found = rig.run(program, *target, "--quiet", "--format", "cyclonedx", "--offline-scan", "--skip-version-check", "--disable-telemetry",
                    "--cache-backend", "memory", "--cache-dir", containerd.directory / "trivy",
                    env=os.environ | {"CONTAINERD_ADDRESS": str(containerd.socket), "CONTAINERD_NAMESPACE": "k8s.io"})
    packages = [part for part in json.loads(found)["components"] if part["type"] == "library"]
    layers = {part["name"]: item["value"] for part in packages for item in part["properties"] if item["name"].endswith(":LayerDiffID")}
    return {part["name"]: (part["version"], layers.get(part["name"])) for part in packages}


def test_trivy(scene, baseline, node):
    system = Layer.of_files({
        "etc/debian_version": b"12.5\n",
        "var/lib/dpkg/status": b"Package: libalpha\nStatus: install ok installed\nArchitecture: all\nVersion: 1.2-3\n\n"})
    wheel = Layer.of_files({"opt/site-packages/beta-4.5.dist-info/METADATA": b"Metadata-Version: 2.1\nName: beta\nVersion: 4.5\n"})
    image = scene.image(scene.base(), system, wheel, is_indexed=True)
    in_containerd = ("image", "--image-src", "containerd", image.reference)
    baseline.pull(image)
    expected = trivy(baseline, *in_containerd)
    assert expected == {"libalpha": ("1.2-3", system.diff_id), "beta": ("4.5", wheel.diff_id)}
    without_layers = {name: (version, None) for name, (version, _) in expected.items()}
    containerd = node.containerd
    containerd.pull(image)
    with containerd.snapshot(image.chains[-1]) as mount:
        assert all(served(mount)), mount
    with containerd.container(image) as container:
        assert trivy(containerd, "rootfs", container.root) == without_layers
    assert trivy(containerd, "image", "--image-src", "remote", image.reference) == expected
    with pytest.raises(rig.Failed, match=r"content digest \S+ not found"):
        trivy(containerd, *in_containerd)
    node.text("layers", "fetch", image.reference, "--address", containerd.socket)
    containerd.collect_garbage()
    assert trivy(containerd, *in_containerd) == expected
