"""The registries of a history: three with its repositories, and another mirror in front of one of them."""

import base64
import collections
import contextlib
import functools
import gzip
import io
import json
import random
import re
import tarfile
import tempfile
import threading
import time

import rig
from rig.container_host import index
from rig.memory_registry import LOGIN, Handler, Layer, MemoryRegistry

from .steps import INDEX_REQUESTS, Build, content_of, is_private, repository_of, size_of

FILE_BYTES = 40_000
# A stalled download gets this much at once. Nodes read no more for a layer's key, or as a proof of access.
TRICKLE_BYTES = 4096
# Then it gets these bytes per second. chunkd retries a request below 1 KiB per second, but a throttled one keeps its connection.
RATES = {"stall": 1, "throttle": 2048}
# Under a limit, the responses take turns with pieces of this size.
TURN_BYTES = 16 << 10


class Holds:
    """What the registries hold back, by digest or kind of request."""

    def __init__(self):
        self.changed = threading.Condition()
        self.verbs, self.arrivals = {}, collections.Counter()
        # The bytes per second of all responses together, and the time until which the link is taken.
        self.limit, self.busy_until = None, 0

    def set(self, key, verb):
        with self.changed:
            self.verbs[key] = verb
            self.changed.notify_all()

    def take_turn(self, count):
        with self.changed:
            now = time.monotonic()
            end = self.busy_until = max(now, self.busy_until) + count / limit if (limit := self.limit) else now
        time.sleep(end - now)

    def release_all(self):
        self.limit = None
        for key in list(self.verbs):
            self.set(key, None)

    def wait(self, key, verb):
        with self.changed:
            self.arrivals[key] += self.verbs.get(key) == verb
            self.changed.wait_for(lambda: self.verbs.get(key) != verb)

    def seconds(self, key, verb):
        """Like `wait`, but yields after each second."""
        with self.changed:
            self.arrivals[key] += 1
        while True:
            with self.changed:
                if self.changed.wait_for(lambda: self.verbs.get(key) != verb, 1):
                    return
            yield


class HoldingHandler(Handler):
    def accepts(self, repository, login):
        return not repository.startswith("private/") or login in {self.encoded_login(repository), *self.server.jobs.get(repository, ())}

    def is_authorized(self, repository):
        return self.accepts(repository, (self.headers["Authorization"] or "").removeprefix("Basic "))

    def do_GET(self):
        _, _, name = self.target()
        is_lookup = "/referrers/" in self.path or re.match("sha256-|lazy-", name)
        self.server.holds.wait("lookups" if is_lookup else "indexes" if name in self.server.index_parts else name, "hold")
        super().do_GET()

    def send_piece(self, piece):
        repository, _, name = self.target()
        if len(piece) > TRICKLE_BYTES and (verb := self.server.holds.verbs.get(name)) in RATES:
            self.wfile.write(piece[:TRICKLE_BYTES])
            piece = piece[TRICKLE_BYTES:]
            # chunkd gives up a silent download, which would also end whatever wrongly waits for it.
            for _ in self.server.holds.seconds(name, verb):
                count = RATES[verb] if len(piece) > 2 * RATES[verb] else min(1, len(piece) - 1)
                self.wfile.write(piece[:count])
                piece = piece[count:]
            # Otherwise the result would depend on whether a request had begun before the change.
            if not self.is_authorized(repository) or name not in self.server.content.get(repository, {}):
                raise ConnectionAbortedError
        while piece and self.server.holds.limit:
            self.server.holds.take_turn(len(turn := piece[:TURN_BYTES]))
            self.wfile.write(turn)
            piece = piece[TURN_BYTES:]
        super().send_piece(piece)


class OpenHandler(HoldingHandler):
    """Like Spegel, it asks nobody for credentials."""

    def is_authorized(self, _):
        return True


class TokenHandler(HoldingHandler):
    """Like Docker Hub, it needs a token for public repositories too. A token is the login that it was issued for."""

    def is_authorized(self, repository):
        scheme, _, token = (self.headers["Authorization"] or "").partition(" ")
        return scheme == "Bearer" and self.accepts(repository, token)

    def challenge(self, repository):
        scope = f',scope="repository:{repository}:pull"' if repository else ""
        error = ',error="invalid_token"' if (self.headers["Authorization"] or "").startswith("Bearer") else ""
        return f'Bearer realm="http://{self.server.host}/token",service="test"{scope}{error}'

    def do_GET(self):
        if not self.path.startswith("/token"):
            return super().do_GET()
        body = json.dumps({"token": (self.headers["Authorization"] or "anonymous").split()[-1]}).encode()
        self.respond(200, {"Content-Type": "application/json"}, len(body))
        self.wfile.write(body)

    def do_POST(self):
        """It has no OAuth endpoint."""
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(404, {})


class HoldingRegistry(MemoryRegistry):
    def __init__(self, handler, holds, index_parts):
        self.holds, self.index_parts = holds, index_parts
        # By repository, the encoded logins of the jobs whose tokens are valid.
        self.jobs = {}
        super().__init__(handler)


class Registries(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.holds, self.index_parts = Holds(), set()
        self.by_name = {name: self.enter_context(HoldingRegistry(handler, self.holds, self.index_parts))
                        for name, handler in (("plain", HoldingHandler), ("tokens", TokenHandler), ("mirrored", HoldingHandler))}
        self.mirror = self.enter_context(HoldingRegistry(OpenHandler, self.holds, self.index_parts))
        # Images are built and indexed here, where nothing is held.
        self.workshop = self.enter_context(MemoryRegistry())
        self.callback(self.holds.release_all)


@functools.lru_cache(64)
def make_layer(salt, name):
    def made(seed):
        source, (packed, unpacked) = random.Random(f"{salt} {seed}"), size_of(name)
        data = source.randbytes(packed << 10 or FILE_BYTES) + bytes((unpacked - packed) << 10)
        return Layer.of_files({f"data/{content}": data, "data/top": source.randbytes(100)})

    content, _, form = name.partition(".")
    layer = made(content)
    match form:
        case "zstd":
            return layer.as_zstd()
        case "gzip9":
            return Layer(gzip.compress(gzip.decompress(layer.blob), 9, mtime=1), layer.diff_id)
        case "false":
            return Layer(made(name).blob, layer.diff_id)
    return layer


class Contents:
    """What one run of a history keeps in the registries. Runs with different salts share no layer and no repository."""

    def __init__(self, registries, salt, is_for_chunkd):
        """overlayfs needs no indexes, and a limit would only make its run longer."""
        self.registries, self.salt, self.is_for_chunkd = registries, salt, is_for_chunkd
        self.rotations, self.tags, self.indexes = collections.Counter(), {}, {}
        # The repository of each pod that has a token.
        self.jobs = {}

    def clear(self):
        self.registries.holds.release_all()
        for registry in (*self.registries.by_name.values(), self.registries.mirror, self.registries.workshop):
            for table in (registry.content, registry.passwords, getattr(registry, "jobs", {})):
                for path in [path for path in list(table) if f"/{self.salt}/" in path]:
                    del table[path]

    def locate(self, repository):
        """The registry, and the repository's name there."""
        registry, name = repository.split("/")
        return self.registries.by_name[registry], f"{'private' if is_private(repository) else 'public'}/{self.salt}/{name}"

    def layer(self, name):
        return make_layer(self.salt, name)

    def build(self, build):
        """The image in the workshop, and its manifest, config and layers by digest."""
        workshop = self.registries.workshop
        image = workshop.push(f"builds/{self.salt}/{build.identity}:1", [self.layer(name) for name in build.layers])
        names = (image.manifest, image.config, *(layer.digest for layer in image.layers))
        return image, {name: workshop.content[image.repository][name] for name in names}

    def index_of(self, build):
        if build not in self.indexes:
            image, _ = self.build(build)
            stored = self.registries.workshop.content[image.repository]
            before = set(stored)
            index(image)
            self.indexes[build] = {name: content for name, content in stored.items() if name not in before}
            self.registries.index_parts.update(self.indexes[build])
            for name in self.indexes[build]:
                del stored[name]
        return self.indexes[build]

    def key(self, download):
        return download if download in INDEX_REQUESTS else self.layer(download).digest

    def reference(self, name, by_digest):
        registry, path = self.locate(repository_of(name))
        return f"{registry.host}/{path}" + (f"@{self.tags[name][0].manifest}" if by_digest else f":{name.split(':')[1]}")

    def password(self, repository, age=0):
        return f"secret-{repository}-{self.rotations[repository] - age}"

    def login(self, name, options=(), pod=None):
        """All jobs have the same user name, as GitLab's do."""
        if not is_private(name) or "anonymous" in options:
            return None
        password = f"job-{pod}" if "token" in options else self.password(repository_of(name), age="old-secret" in options)
        return LOGIN | {"password": password}

    def set_token(self, pod, is_valid):
        registry, path = self.locate(self.jobs[pod])
        login = base64.b64encode("{username}:{password}".format(**self.login(self.jobs[pod], ["token"], pod)).encode()).decode()
        registry.jobs[path] = registry.jobs.get(path, set()) - {login} | ({login} if is_valid else set())

    def reference_of(self, pod):
        """By digest, since its tag may have moved."""
        registry, path = self.locate(repository_of(pod.name))
        return f"{registry.host}/{path}@{self.build(pod.build)[0].manifest}"

    def push_checksums(self, repository, layer):
        """A native image that lists the chunks of the layer's large file, and has zeros for their data. Returns its reference."""
        workshop, draft = self.registries.workshop, f"builds/{self.salt}/native-{content_of(layer)}"
        with tempfile.TemporaryDirectory(dir=rig.WORK) as directory:
            with tarfile.open(fileobj=io.BytesIO(self.layer(content_of(layer)).blob)) as archive:
                archive.extract(f"data/{content_of(layer)}", directory)
            rig.run(f"{rig.PROGRAMS}/chunkctl", "image", "build", directory, f"{workshop.host}/{draft}:1", "--plain-http",
                    "--compression", "raw")
        parts = workshop.content.pop(draft)
        _, blob, _ = json.loads(parts["1"])["layers"]
        registry, path = self.locate(repository)
        registry.passwords[path] = self.password(repository)
        registry.content[path] = parts | {blob["digest"]: bytes(blob["size"])}
        return f"{registry.host}/{path}:1"

    def index_in(self, name):
        registry, path = self.locate(repository_of(name))
        return {key: part for key, part in registry.content.get(path, {}).items() if key in self.registries.index_parts}

    def copy(self, source, target, options):
        image, blobs = self.tags[target] = self.tags[source]
        junk = {layer.digest: bytes(len(layer.blob)) for layer in image.layers["base" in options:]}
        registry, path = self.locate(repository_of(target))
        registry.passwords[path] = self.password(repository_of(target))
        registry.content[path] |= blobs | junk | (self.index_in(source) if "index" in options else {})
        registry.content[path][target.split(":")[1]] = blobs[image.manifest]

    def apply(self, step):
        subject = step.words[0] if step.words else None
        match step.verb:
            case "push":
                build, (registry, path) = Build.of(step), self.locate(repository_of(subject))
                image, blobs = self.tags[subject] = self.build(build)
                is_indexed = self.is_for_chunkd and "indexed" in step.words and not build.is_false
                registry.passwords[path] = self.password(repository_of(subject))
                registry.content[path] |= blobs | (self.index_of(build) if is_indexed else {})
                registry.content[path][subject.split(":")[1]] = blobs[image.manifest]
            case "copy":
                self.copy(subject, step.words[1], step.words[2:])
            case "pull" if "token" in step.words and is_private(step.words[1]):
                self.jobs[subject] = repository_of(step.words[1])
                self.set_token(subject, is_valid=True)
            case "expire":
                self.set_token(subject, is_valid=False)
            case "limit" if self.is_for_chunkd:
                self.registries.holds.limit = int(subject) << 10
            case "unlimit":
                self.registries.holds.limit = None
            case "delete":
                registry, path = self.locate(subject)
                registry.content.pop(path, None)
            case "rotate":
                registry, path = self.locate(subject)
                self.rotations[subject] += 1
                registry.passwords[path] = self.password(subject)
            case "share":
                image, blobs = self.tags[subject]
                kept = {name: blobs[name] for name in (blobs if "layers" in step.words else (image.manifest, image.config))}
                if "base" in step.words:
                    kept[image.layers[0].digest] = image.layers[0].blob
                _, path = self.locate(repository_of(subject))
                if "index" in step.words:
                    kept |= self.index_in(subject)
                self.registries.mirror.content[path] |= kept | {subject.split(":")[1]: blobs[image.manifest]}
            case "unshare":
                self.registries.mirror.content.clear()
            case "hold" | "stall" | "throttle":
                self.registries.holds.set(self.key(subject), step.verb)
            case "release" if subject == "all":
                self.registries.holds.release_all()
            case "release":
                self.registries.holds.set(self.key(subject), None)
