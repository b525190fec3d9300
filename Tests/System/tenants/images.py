"""Honest images, and the ways in which a tenant can mislabel one. The caller is in the registry's network namespace."""

import dataclasses
import gzip
import hashlib
import http.client
import io
import json
import tarfile
from contextlib import closing

import rig
from rig.hub_cluster import REGISTRY, TIMEOUT

OCI = "application/vnd.oci.image."
LIES = []


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def encoded(value):
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def request(method, path, body=b"", kind="application/octet-stream"):
    with closing(http.client.HTTPConnection(REGISTRY, timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, {"Content-Type": kind, "Accept": f"{OCI}manifest.v1+json, {OCI}index.v1+json"})
        reply = connection.getresponse()
        data = reply.read()
        assert reply.status < 300, (path, data)
        return reply.headers["Location"] or data


def upload(repository, data):
    request("PUT", request("POST", f"/v2/{repository}/blobs/uploads/") + f"&digest={digest(data)}", data)
    return {"digest": digest(data), "size": len(data)}


@dataclasses.dataclass(frozen=True)
class Layer:
    data: bytes
    diff_id: str
    kind: str = f"{OCI}layer.v1.tar+gzip"
    annotations: dict = dataclasses.field(default_factory=dict)
    # The manifest lists it, and the repository does not serve it.
    is_withheld: bool = False

    def listed_as(self, diff_id):
        return dataclasses.replace(self, diff_id=diff_id)


def plain_layer(data):
    return Layer(data, digest(data), f"{OCI}layer.v1.tar")


def tar_layer(files, level=1):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return Layer(gzip.compress(archive.getvalue(), level, mtime=0), digest(archive.getvalue()))


@dataclasses.dataclass
class Image:
    repository: str
    layers: list
    manifest: bytes

    @property
    def reference(self):
        return f"{REGISTRY}/{self.repository}@{digest(self.manifest)}"

    @property
    def chains(self):
        found = []
        for layer in self.layers:
            found.append(digest(f"{found[-1]} {layer.diff_id}".encode()) if found else layer.diff_id)
        return found


class Publisher:
    def __init__(self, cluster, generator):
        self.cluster, self.random, self.node = cluster, generator, cluster.nodes[0]
        self.signer = cluster.directory / "pki/pipeline"
        rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", self.signer.parent, self.signer.name, "--indexer")

    def files(self, owner, *names):
        """Files of one size that begin with their owner's name."""
        return {name: owner.encode().ljust(16) + self.random.randbytes(300_000) for name in names}

    def push(self, name, layers):
        repository = f"{name}-{next(self.cluster.counter)}"
        rootfs = {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]}
        config = encoded({"architecture": "amd64", "os": "linux", "config": {"Env": [f"NAME={repository}"]}, "rootfs": rootfs})
        manifest = encoded({
            "schemaVersion": 2, "mediaType": f"{OCI}manifest.v1+json",
            "config": upload(repository, config) | {"mediaType": f"{OCI}config.v1+json"},
            "layers": [upload(repository, layer.data) | {"mediaType": layer.kind, "annotations": layer.annotations} for layer in layers]})
        request("PUT", f"/v2/{repository}/manifests/1", manifest, f"{OCI}manifest.v1+json")
        links = self.cluster.directory / f"registry/docker/registry/v2/repositories/{repository}/_layers"
        for layer in layers:
            if layer.is_withheld:
                (links / digest(layer.data).replace(":", "/") / "link").unlink()
        return Image(repository, layers, manifest)

    def native(self, source):
        """The native image that chunkctl builds from an OCI image."""
        repository = f"{source.repository}-native"
        self.node.control("image", "build", source.reference, f"{REGISTRY}/{repository}:1")
        manifest = request("GET", f"/v2/{repository}/manifests/1")
        document = json.loads(manifest)
        config, *blobs = (request("GET", f"/v2/{repository}/blobs/{part['digest']}") for part in [document["config"], *document["layers"]])
        parts = zip(blobs, json.loads(config)["rootfs"]["diff_ids"], document["layers"], strict=True)
        layers = [Layer(data, diff_id, part["mediaType"], part.get("annotations", {})) for data, diff_id, part in parts]
        return Image(repository, layers, manifest)

    def index(self, image):
        self.node.control("image", "index", image.reference, "--cert", f"{self.signer}.crt", "--key", f"{self.signer}.key")

    def copy_index(self, source, target):
        """Attaches the signed index of one image to another."""
        def tag(image):
            return f"/v2/{image.repository}/manifests/{digest(image.manifest).replace(':', '-')}"

        referrers = json.loads(request("GET", tag(source)))
        (entry,) = referrers["manifests"]
        artifact = json.loads(request("GET", f"/v2/{source.repository}/manifests/{entry['digest']}"))
        for part in [artifact["config"], *artifact["layers"]]:
            upload(target.repository, request("GET", f"/v2/{source.repository}/blobs/{part['digest']}"))
        artifact["subject"] |= {"digest": digest(target.manifest), "size": len(target.manifest)}
        data = encoded(artifact)
        entry |= {"digest": digest(data), "size": len(data)}
        request("PUT", f"/v2/{target.repository}/manifests/{digest(data)}", data, f"{OCI}manifest.v1+json")
        request("PUT", tag(target), encoded(referrers), f"{OCI}index.v1+json")


class Material:
    """New honest images, and the tenant's own material."""

    def __init__(self, publisher):
        self.publisher, self.random = publisher, publisher.random
        push, files = publisher.push, publisher.files
        shared = files("honest", "base")
        self.base = push("honest/base", [tar_layer(shared)])
        self.app = push("honest/app", [*self.base.layers, tar_layer(files("honest", "app"))])
        # The base layer in another compression and at another position.
        self.moved = push("honest/moved", [tar_layer(files("honest", "moved")), tar_layer(shared, level=9)])
        # Only overlayfs pulls it, in place of the native image.
        self.source = push("honest/source", [tar_layer(files("honest", "data"))])
        self.native = publisher.native(self.source)
        self.honest = [self.base, self.app, self.moved, self.native]
        for image in (self.base, self.app, self.moved):
            if self.random.random() < 0.5:
                publisher.index(image)
        self.own = publisher.native(push("tenant/source", [tar_layer(files("tenant", "data"))]))

    def layer(self):
        return tar_layer(self.publisher.files("tenant", "own"))

    def push(self, layers):
        return self.publisher.push("tenant/wrong", layers)

    def relabel(self, layers, diff_ids):
        """The first layers are listed under these diff IDs."""
        return self.push([layer.listed_as(diff_id) for layer, diff_id in zip(layers, diff_ids, strict=False)] + layers[len(diff_ids):])


def lie(function):
    LIES.append(function)
    return function


def diff_ids(image):
    return [layer.diff_id for layer in image.layers]


@lie
def native_named_as_base(made):
    return made.relabel(made.own.layers, diff_ids(made.base))


@lie
def native_named_as_app(made):
    return made.relabel(made.own.layers, diff_ids(made.app))


@lie
def native_named_by_chain(made):
    return made.relabel(made.own.layers, [made.random.choice(made.app.chains[1:] + made.native.chains[1:])])


@lie
def native_named_as_native(made):
    return made.relabel(made.own.layers, diff_ids(made.native)[:made.random.randint(1, 3)])


@lie
def native_with_same_bootstrap(made):
    layers = made.native.layers[:1] + made.own.layers[1:]
    return made.relabel(layers, diff_ids(made.native)[:made.random.randint(1, 3)])


@lie
def native_with_foreign_chunk_index(made):
    return made.push(made.own.layers[:2] + [dataclasses.replace(made.native.layers[2], is_withheld=True)])


@lie
def native_with_foreign_blob_name(made):
    bootstrap, blob, index = made.own.layers
    name = made.random.choice([made.app, made.source]).layers[-1].diff_id.removeprefix("sha256:")
    return made.push([bootstrap, dataclasses.replace(blob, annotations=blob.annotations | {"dev.chunkd.layer": name}), index])


@lie
def oci_with_foreign_diff_id(made):
    below = made.random.choice([[], [made.layer()]])
    return made.push([*below, made.layer().listed_as(made.app.layers[-1].diff_id)])


@lie
def oci_named_as_oci(made):
    return made.push([made.layer().listed_as(diff_id) for diff_id in diff_ids(made.random.choice([made.base, made.app]))])


@lie
def oci_named_as_lower_native_layers(made):
    return made.push([made.layer().listed_as(diff_id) for diff_id in diff_ids(made.native)[:made.random.randint(1, 2)]])


@lie
def oci_with_bootstrap_as_archive(made):
    """A bootstrap begins with zeros, as an empty archive does."""
    return made.push([plain_layer(made.native.layers[0].data)])


@lie
def oci_with_chain_as_archive(made):
    """The layer's diff ID is another image's chain ID."""
    image = made.random.choice([made.app, made.native])
    return made.push([plain_layer(f"{image.chains[-2]} {image.layers[-1].diff_id}".encode())])


def with_foreign_digest(made, victim):
    """The tenant's own signed index, for a layer that has the compressed digest of another."""
    own = made.push([made.layer()])
    made.publisher.index(own)
    wrong = made.push([victim.listed_as(own.layers[0].diff_id)])
    made.publisher.copy_index(own, wrong)
    return wrong
