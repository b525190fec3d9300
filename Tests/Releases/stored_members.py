"""The members of a cluster in a stored archive: a holder, and a mirror-only node."""

import json
import random
import shutil

from node import MIRROR, REGISTRY, Node, digest, get, push_oci_image, run, same, until
from stored_images import LOGIN, PRIVATE, credentials, host, listing, make_tree, manifest, name, try_pull

ARCHIVED = ["node-holder/state", "node-mirror/state", "node-mirror/blobs"]
ADDRESSES = {"holder": "127.0.0.11", "worker": "127.0.0.12", "mirror": "127.0.0.13"}
RETAINED = ["held", "held-native", "private-held", "private-held-native"]
# Only containerd has the layer of `evicted`.
MIRRORED = ["cached", "private-cached", "evicted"]
TRUST_DOMAIN = "stored.example"


def member(programs, work, role, cluster=None, **settings):
    """Its certificate is from the CA in `pki`. It trusts the archive's indexer too."""
    directory, address = work / f"node-{role}", ADDRESSES[role]
    files = {"certFile": f"{directory}/{role}.crt", "keyFile": f"{directory}/{role}.key", "caFile": f"{directory}/ca.crt"}
    network = {"listen": f"{address}:4710", "advertise": f"{address}:4710", "seeds": f"{ADDRESSES['holder']}:4710"}
    registries = {registry: {"plainHTTP": True} for registry in (REGISTRY, PRIVATE)}
    if role != "mirror":
        user, password = LOGIN.split(":")
        (work / "password").write_text(password)
        registries[PRIVATE] |= {"username": user, "passwordFile": f"{work}/password"}
    node = Node(
        programs,
        directory,
        cluster=files | network | {"trustDomain": TRUST_DOMAIN} | (cluster or {}),
        metrics={"address": f"{address}:4711"},
        registries=registries,
        **({"mirror": {"enabled": False}} | settings),
    )
    run(programs / "chunkctl", "pki", "issue", work / "pki", role, "--out", directory, *["--holder"] * (role == "holder"))
    shutil.copy(work / "indexers.pem", directory)
    (directory / "ca.crt").write_text("".join({(work / path).read_text() for path in ("pki/ca.crt", "indexers.pem")}))
    run("chown", "chunkd", *files.values())
    return node


def holder_node(programs, work):
    return member(programs, work, "holder", {"retain": "1GiB"})


def start_mirror(programs, work):
    """As with the chart's `mirrorOnly`. `blobs` is containerd's directory."""
    mirror = {"enabled": True, "only": True, "registries": "*", "listen": MIRROR.replace("127.0.0.1", ADDRESSES["mirror"])}
    node = member(programs, work, "mirror", {"seeds": []}, mirror=mirror, snapshotter={"enabled": False})
    for directory in ("state", "run", "blobs"):
        (node.work / directory).mkdir(exist_ok=True)
    run("chown", "chunkd", node.work / "state", node.work / "run")
    socket = node.work / "run/mirror.sock"
    node.spawn("relay", *node.program("chunkctl"), "mirror", "relay", "--to", socket)
    node.spawn("chunkd", "env", f"MIRROR_SOCKET={socket}", f"CONTAINERD_BLOBS={node.work}/blobs", *node.program("chunkd"))
    until("the mirror", lambda: node.api("stat") and get(f"http://{mirror['listen']}/v2/") is not None)
    return node


def pull_through(node, image):
    """The image's config and layers by digest, as the mirror serves them."""

    def fetch(path):
        return get(f"http://{node.settings['mirror']['listen']}/v2/stored/{image}/{path}?ns={host(image)}", credentials(image))

    document = json.loads(fetch(f"manifests/{digest(manifest(image))}"))
    return {blob["digest"]: fetch(f"blobs/{blob['digest']}") for blob in (document["config"], *document["layers"])}


def images_of(node):
    return sorted([image["manifestDigest"], image["references"]] for image in json.loads(node.api("images"))["images"])


def copies(node):
    """By manifest digest, as the cluster view has them."""
    return {row["manifestDigest"]: row.get("retention", {}).get("copies") for row in json.loads(node.api("cluster"))["images"]}


def push(work, image, tree):
    push_oci_image(work, name(image), [tree], *(["--dest-creds", LOGIN] if credentials(image) else []))


def record_holder(builder, work, trees):
    """The only holder, so its share is all of each image. It has never run one."""
    login, files = ["--authfile", work / "auth.json"], {}
    for image in RETAINED:
        files[image] = listing(make_tree(trees / image, image, 1))
        if image.endswith("native"):
            builder.control("image build", trees / image, name(image), *login)
        else:
            push(work, image, trees / image)
            builder.control("image index", name(image), "--cert", work / "pki/ci.crt", "--key", work / "pki/ci.key", *login)
    holder, worker = nodes = holder_node(builder.programs, work), member(builder.programs, work, "worker")
    for node in nodes:
        node.start()
    until("the cluster", lambda: all(node.metric('chunkd_cluster_members{state="alive"}') == 2 for node in nodes))
    for image in RETAINED:
        worker.control("retain", "--wait", "--timeout", "100s", name(image))
    worker.stop()
    holder.stop()
    state = holder.work / "state"
    assert json.loads((state / "agent/retention.json").read_text())["claims"], "the holder has recorded no share"
    private = digest(manifest("private-held-native")).removeprefix("sha256:")
    assert (state / "gate/images" / private / "withheld").exists(), "the private image has no marker"
    return files


def record_mirror(programs, work, trees):
    node, layers = start_mirror(programs, work), {}
    for image in MIRRORED:
        (trees / image).mkdir()
        # Blobs of up to 64 KiB are treated like configs.
        (trees / image / "data").write_bytes(random.Random("mirrored").randbytes(66 << 10))
        (trees / image / "name").write_text(image)
        push(work, image, trees / image)
        layers[image] = list(pull_through(node, image))[-1].removeprefix("sha256:")
    cache = node.work / "state/agent/mirror"
    until("the mirror's records", lambda: len(list(cache.glob("images/*"))) == len(MIRRORED))
    images = images_of(node)
    node.end("chunkd", "relay")
    # The mirror gives up its own copy only after 15 minutes.
    (cache / "blobs" / layers["evicted"]).rename(node.work / "blobs" / layers["evicted"])
    return images


def record(builder, work, trees):
    """The node `builder` publishes the images."""
    return {"retained": record_holder(builder, work, trees), "mirrored": record_mirror(builder.programs, work, trees)}


def check_withheld(holder):
    """While chunkd is down, chunkgate alone decides what a pod gets. An agent without a budget has only its list."""
    holder.settings["cluster"].pop("retain")
    holder.configure()
    holder.start(with_agent=False)
    same("a private image by the gate's list", try_pull(holder, "private-held-native"), None)
    same("a public image beside it", bool(try_pull(holder, "held-native")), True)
    holder.stop()
    gate = holder.work / "state/gate"
    if "see" in (gate / "withheld").read_text():
        # The release has markers already, and no list to migrate.
        return
    withheld = sorted((gate / "withheld").read_text().split())
    run("cp", "-a", holder.work / "state/agent/withheld.json", gate / "withheld", holder.work)

    def marked():
        return sorted(path.parent.name for path in gate.glob("images/*/withheld"))

    # Either list is enough for the migration.
    for kept, lost in (("gate/withheld", "agent/withheld.json"), ("agent/withheld.json", "gate/withheld")):
        for path in (holder.work / "state" / lost, *gate.glob("images/*/withheld")):
            path.unlink()
        run("cp", "-a", holder.work / kept.partition("/")[2], holder.work / "state" / kept)
        holder.start()
        until(f"the markers from {kept}", lambda: marked() == withheld and "see" in (gate / "withheld").read_text())
        holder.stop()
    holder.start(with_agent=False)
    same("a private image by its marker", try_pull(holder, "private-held-native"), None)
    same("a public image without one", bool(try_pull(holder, "held-native")), True)


def check_share(holder, trees):
    holder.start()
    until("the holder's share", lambda: copies(holder) == {digest(manifest(image)): 1 for image in trees})
    for image, files in trees.items():
        with holder.mounted(name(image)) as top:
            same(f"retained image {image}", listing(top), files)
    same("bytes that the holder downloaded", holder.control("stat")["bytesFetched"], 0)
    holder.stop()


def check_mirror(node, images):
    until("the mirror's images", lambda: len(images_of(node)) >= len(images))
    same("the images of the mirror-only node", images_of(node), images)
    for image in MIRRORED:
        blobs = pull_through(node, image)
        same(f"the blobs of {image}", list(map(digest, blobs.values())), list(blobs))
    same("bytes that the mirror-only node downloaded", node.control("stat")["mirror"]["bytesFromRegistries"], 0)


def check(programs, work, expected):
    run(programs / "chunkctl", "pki", "init", work / "pki", "--trust-domain", TRUST_DOMAIN)
    run("cp", "-a", work / "node-holder", work / "holder-of-release")
    check_share(holder_node(programs, work), expected["retained"])
    (work / "node-holder").rename(work / "node-holder-with-share")
    (work / "holder-of-release").rename(work / "node-holder")
    check_withheld(holder_node(programs, work))
    check_mirror(start_mirror(programs, work), expected["mirrored"])
