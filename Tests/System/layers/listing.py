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
    found, names, doubles, halves, device = {}, {}, {}, {}, os.stat(root).st_dev

    def visit(path, listed_inode=None):
        full = os.path.join(root, path)
        try:
            status = os.lstat(full)
        except FileNotFoundError:
            # overlayfs lists the whiteouts of a directory that only one layer has.
            found[path] = {"mode": "listed, but missing"}
            return
        found[path] = entry = {
            "mode": stat.filemode(status.st_mode), "owner": (status.st_uid, status.st_gid), "mtime": status.st_mtime_ns,
            "is on the root's device": status.st_dev == device,
            "inode is distinct as a double": doubles.setdefault(float(status.st_ino), status.st_ino) == status.st_ino,
            "inode is distinct in 32 bits": halves.setdefault(status.st_ino % 2**32, status.st_ino) == status.st_ino,
            "inode is below 2^63": status.st_ino < 2**63,
            "inode is as listed": listed_inode in (None, status.st_ino),
            "xattrs": {name: os.getxattr(full, name, follow_symlinks=False).hex() for name in os.listxattr(full, follow_symlinks=False)}}
        if stat.S_ISDIR(status.st_mode):
            for name, inode in sorted((item.name, item.inode()) for item in os.scandir(full)):
                if path or name not in RUNTIME:
                    visit(os.path.join(path, name), inode)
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


def allowed(key, ours, theirs):
    """The name of the allowed difference in an attribute, if there is one."""
    if key == "mtime" and theirs["mode"].startswith("d") and theirs["mtime"] > UNPACKED:
        return "unlisted-directory-time"
    return "listed-whiteout" if not ours and theirs["mode"] == "listed, but missing" else None


def differences(ours, theirs):
    """`theirs` is of overlayfs. Leaves out the differences that ../histories/README.md allows."""
    for path in sorted(ours.keys() | theirs.keys()):
        one, other = ours.get(path, {}), theirs.get(path, {})
        for key in sorted(one.keys() | other.keys()) if one and other else ["mode"]:
            if one.get(key) != other.get(key) and not allowed(key, one, other):
                yield f"/{path}: {key} is {one.get(key)}, and with overlayfs {other.get(key)}"
