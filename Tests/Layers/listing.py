"""Everything that a container can learn about a tree of files, and the comparison of two trees."""

import hashlib
import os
import stat

# runc creates its mount points in these.
RUNTIME = {"dev", "etc", "proc", "run", "sys"}
# Later than every time in a generated layer.
UNPACKED = (1 << 30) * 10**9


def listing(root):
    """The attributes and content of each path."""
    found, names = {}, {}

    def visit(path):
        full = os.path.join(root, path)
        try:
            status = os.lstat(full)
        except FileNotFoundError:
            # overlayfs lists the whiteouts of a directory that only one layer has.
            found[path] = {"mode": "listed, but missing"}
            return
        found[path] = entry = {
            "mode": stat.filemode(status.st_mode), "owner": (status.st_uid, status.st_gid), "mtime": status.st_mtime_ns,
            "xattrs": {name: os.getxattr(full, name, follow_symlinks=False).hex() for name in os.listxattr(full, follow_symlinks=False)}}
        if stat.S_ISDIR(status.st_mode):
            for name in sorted(os.listdir(full)):
                if path or name not in RUNTIME:
                    visit(os.path.join(path, name))
            return
        entry |= {"size": status.st_size, "device": status.st_rdev, "links": status.st_nlink,
                  "first name": names.setdefault((status.st_dev, status.st_ino), path)}
        if stat.S_ISLNK(status.st_mode):
            entry["target"] = os.readlink(full)
        elif stat.S_ISREG(status.st_mode):
            with open(full, "rb") as file:
                entry["content"] = hashlib.file_digest(file, "sha256").hexdigest()

    visit("")
    return found


def differences(ours, theirs):
    """`theirs` is of overlayfs. It gives the time of unpacking to a directory that a layer changes without listing it."""
    for path in sorted(ours.keys() | theirs.keys()):
        one, other = ours.get(path, {}), theirs.get(path, {})
        for key in sorted(one.keys() | other.keys()) if one and other else ["mode"]:
            is_intended = key == "mtime" and other["mode"].startswith("d") and other["mtime"] > UNPACKED
            if one.get(key) != other.get(key) and not is_intended:
                yield f"/{path}: {key} is {one.get(key)}, and with overlayfs {other.get(key)}"
