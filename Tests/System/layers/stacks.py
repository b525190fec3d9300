"""Generates stacks of layers that containerd accepts, without the inputs for which the manual lists a difference."""

import posixpath
import struct
import tarfile

from rig.memory_registry import Layer

# So few that layers often meet at a path.
NAMES = "abcd"
OPAQUE = ".wh..wh..opq"
DIRECTORY, FILE, WHITEOUT = "directory", "file", "whiteout"
SIZES = (0, 1, 100, 4095, 4096, 4097, 70_000)
MODES = (0o755, 0o755, 0o644, 0o700, 0o000, 0o2775, 0o4755, 0o1777)
OWNERS = (0, 0, 1, 999, 65533)
KINDS = {tarfile.REGTYPE: 8, tarfile.DIRTYPE: 5, tarfile.SYMTYPE: 4, tarfile.LNKTYPE: 3, WHITEOUT: 4, OPAQUE: 2, tarfile.FIFOTYPE: 0.5,
         tarfile.CHRTYPE: 0.5}
CAP_NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)


class Refused(Exception):
    """containerd would reject the entry, or chunkd is meant to treat it differently."""


class Link(str):
    """The target of a symbolic link."""


def resolve(tree, path):
    """Follows symbolic links within one layer. `tree` has DIRECTORY, FILE, WHITEOUT or a Link for each path."""
    at, todo, links, deepest = "", [(name, 0) for name in path.split("/")[::-1]], 0, 0
    while todo:
        name, depth = todo.pop()
        if name in ("", ".."):
            at = posixpath.dirname(at) if name else at
            continue
        if tree.get(at) in (FILE, WHITEOUT):
            raise Refused
        found = tree.get(posixpath.join(at, name))
        if isinstance(found, Link):
            links += 1
            # containerd would follow this link before one in the target of an earlier link.
            if links > 8 or depth < deepest:
                raise Refused
            at, deepest = "" if found.startswith("/") else at, depth
            todo += [(name, depth + 1) for name in found.split("/")[::-1]]
        else:
            at = posixpath.join(at, name)
    return at


class Draft:
    """A layer that is being written, and the tree that containerd would unpack it to."""

    def __init__(self, lowers):
        self.lowers, self.tree, self.entries = lowers, {"": DIRECTORY}, []

    def add(self, entry, content):
        tree = dict(self.tree)
        directory, name = posixpath.split(entry.name)
        directory = resolve(tree, directory)
        self.imply(tree, directory)
        if name == OPAQUE:
            if not self.lowers and any(path and posixpath.dirname(path) == directory for path in tree):
                raise Refused
        elif name.startswith(".wh."):
            path = posixpath.join(directory, name.removeprefix(".wh."))
            if path in tree:
                raise Refused
            tree[path] = WHITEOUT
        else:
            self.create(tree, posixpath.join(directory, name), entry)
        self.tree = tree
        self.entries.append((entry, content))

    def imply(self, tree, path):
        if path in tree:
            if tree[path] != DIRECTORY:
                raise Refused
            return
        self.imply(tree, posixpath.dirname(path))
        # containerd looks for the directory's attributes in each lower layer, and fails if the path leads through a file.
        for lower in reversed(self.lowers):
            if resolve(lower, path) in lower:
                break
        tree[path] = DIRECTORY

    def create(self, tree, path, entry):
        old = tree.get(path)
        if entry.isdir():
            if old not in (None, DIRECTORY) and any(lower.get(path) == DIRECTORY for lower in self.lowers):
                raise Refused
            tree[path] = DIRECTORY
        # At the end, containerd sets the times of the directories by the names in their entries, which must still lead to them.
        if old == DIRECTORY and not entry.isdir() or isinstance(old, Link):
            raise Refused
        if entry.islnk() and (entry.linkname == path or tree.get(entry.linkname) != FILE):
            raise Refused
        if not entry.isdir():
            tree[path] = Link(entry.linkname) if entry.issym() else FILE


class Generator:
    def __init__(self, generator):
        self.random = generator

    def stack(self, depth, entries=14):
        """Layers with up to that many entries each. Some are empty, and some repeat a lower one."""
        drafts = []
        while len(drafts) < depth:
            draft, chance = Draft([lower.tree for lower in drafts]), self.random.random()
            if chance < 0.15 and drafts:
                try:
                    for entry in self.random.choice(drafts).entries:
                        draft.add(*entry)
                except Refused:
                    continue
            elif chance < 0.92:
                self.fill(draft, self.random.randint(1, entries))
            drafts.append(draft)
        return [Layer.of_entries(draft.entries) for draft in drafts]

    def fill(self, draft, count):
        for _ in range(10 * count):
            try:
                draft.add(*self.entry(draft))
            except Refused:
                continue
            if len(draft.entries) == count:
                return

    def path(self, draft):
        """Often one that this layer or a near one has, or one beneath that."""
        known = [path for tree in [*draft.lowers[-3:], draft.tree] for path in tree if 0 < len(path) < 8]
        if known and self.random.random() < 0.6:
            return "/".join([self.random.choice(known), *self.random.choices(NAMES, k=self.random.randint(0, 2))])
        return "/".join(self.random.choices(NAMES, k=self.random.randint(1, 3)))

    def entry(self, draft):
        choose = self.random.choice
        (kind,) = self.random.choices(list(KINDS), list(KINDS.values()))
        entry = tarfile.TarInfo(self.path(draft))
        entry.mode, entry.uid, entry.gid = choose(MODES), choose(OWNERS), choose(OWNERS)
        entry.mtime = self.random.randrange(1 << 30) + choose((0, 0.25))
        if kind in (WHITEOUT, OPAQUE):
            directory, name = posixpath.split(entry.name)
            entry.name = posixpath.join(entry.name, OPAQUE) if kind == OPAQUE else posixpath.join(directory, f".wh.{name}")
            return entry, b""
        entry.type = kind
        if kind == tarfile.SYMTYPE:
            entry.linkname = choose(("", "/", "/", "../")) + choose((self.path(draft), choose(NAMES)))
        elif kind == tarfile.LNKTYPE:
            entry.linkname = choose([path for path, found in draft.tree.items() if found == FILE] or [""])
        elif kind == tarfile.CHRTYPE:
            entry.devmajor, entry.devminor = 1, choose((3, 5))
        elif kind != tarfile.FIFOTYPE:
            entry.pax_headers = {f"SCHILY.xattr.{name}": value.decode(errors="surrogateescape") for name, value in self.xattrs(entry)}
        return entry, self.random.randbytes(choose(SIZES)) if kind == tarfile.REGTYPE else b""

    def xattrs(self, entry):
        found = [(f"user.{self.random.choice(NAMES)}", self.random.randbytes(self.random.randint(1, 40))),
                 ("trusted.overlay.opaque", b"y"), ("system.posix_acl_access", self.acl()),
                 ("system.posix_acl_default", self.acl()) if entry.isdir() else ("security.capability", CAP_NET_RAW)]
        return [pair for pair in found if self.random.random() < 0.15]

    def acl(self):
        """For the owner, one more user, the group, the mask and others."""
        users = {0x01: -1, 0x02: self.random.choice(OWNERS), 0x04: -1, 0x10: -1, 0x20: -1}
        return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", tag, self.random.randrange(8), user) for tag, user in users.items())
