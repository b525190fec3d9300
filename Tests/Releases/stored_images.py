"""The images of a stored archive: their names, their files, and how containerd pulls them."""

import base64
import hashlib
import json
import os
import random
import stat

from node import MIRROR, REGISTRY, digest, get

ALREADY_EXISTS = 6
# The registry of the images `private*`. The main node learns this login from a pull, and has it only in its state directory.
PRIVATE = "127.0.0.1:5001"
LOGIN = "team:test-password"


def host(image):
    return PRIVATE if image.startswith("private") else REGISTRY


def name(image):
    return f"{host(image)}/stored/{image}:1"


def credentials(image):
    return {"Authorization": "Basic " + base64.b64encode(LOGIN.encode()).decode()} if host(image) == PRIVATE else {}


def make_data(seed, mebibytes):
    """It compresses well, so that the archive is small, but has no two equal blocks."""
    block = random.Random(seed).randbytes(1016)
    return b"".join(number.to_bytes(8, "big") + block for number in range(mebibytes << 10))


def make_tree(top, seed, mebibytes=3):
    (top / "etc").mkdir(parents=True)
    for file in ("first", "last"):
        (top / file).write_bytes(make_data(f"{seed} {file}", mebibytes))
    (top / "etc/name").write_text(seed)
    (top / "etc/empty").touch(0o600)
    os.chown(top / "etc/empty", 1234, 5678)
    os.setxattr(top / "etc/name", "user.note", b"kept")
    os.symlink("etc/name", top / "link")
    return top


def listing(top, only=None):
    found = {}
    for path in sorted(top.rglob(only or "*")):
        status = path.lstat()
        entry = [status.st_mode, status.st_uid, status.st_gid]
        if stat.S_ISLNK(status.st_mode):
            entry.append(os.readlink(path))
        elif stat.S_ISREG(status.st_mode):
            entry.append(hashlib.sha256(path.read_bytes()).hexdigest())
            entry += [f"{key}={os.getxattr(path, key).hex()}" for key in os.listxattr(path) if key.startswith("user.")]
        found[str(path.relative_to(top))] = entry
    return found


def from_registry(image, path):
    return get(f"http://{host(image)}/v2/stored/{image}/{path}", credentials(image))


def from_mirror(image, path):
    return get(f"http://{MIRROR}/v2/stored/{image}/{path}?ns={host(image)}", credentials(image))


def manifest(image):
    return from_registry(image, "manifests/1")


def config(image):
    return json.loads(from_registry(image, "blobs/" + json.loads(manifest(image))["config"]["digest"]))


def pull(node, image):
    """Prepares the layers of an image as containerd's CRI plugin does. Returns the name of the top one."""
    chain = try_pull(node, image)
    assert chain, f"{image}: the snapshotter does not provide it"
    return chain


def try_pull(node, image):
    """None if the snapshotter does not provide one of the layers."""
    document, chain = manifest(image), ""
    for layer, diff in zip(json.loads(document)["layers"], config(image)["rootfs"]["diff_ids"], strict=True):
        parent, chain = chain, digest(f"{chain} {diff}".encode()) if chain else diff
        if node.snapshots("Stat", chain)[0] == 0:
            continue
        labels = {
            "containerd.io/snapshot.ref": chain,
            "containerd.io/snapshot/cri.image-ref": name(image),
            "containerd.io/snapshot/cri.manifest-digest": digest(document),
            "containerd.io/snapshot/cri.layer-digest": layer["digest"],
        }
        if node.snapshots("Prepare", f"extract {chain}", parent, labels=labels)[0] != ALREADY_EXISTS:
            return None
    return chain
