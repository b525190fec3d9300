"""A file is downloaded once and stored once."""

from .support import WEIGHTS, Testbed, expect_at_most, expect_equal, expect_files, sha256


def test_cold_nodes(bed: Testbed) -> None:
    """nodes that mount at once download one copy between them"""
    files = bed.model(30) | {"second.safetensors": bed.weights(18)}
    bed.publish(files)
    bed.hub.options.latency = 0.05
    for target in bed.mount_at_once(bed.nodes, bed.reference):
        expect_files(target, files)
    expect_at_most(bed.origin_bytes(), 1.1 * sum(map(len, files.values())))
    expect_at_most(len(bed.requests(kind="api")), 3 * len(bed.nodes))


def test_second_revision(bed: Testbed) -> None:
    """only the changed file is downloaded, and removing the first revision leaves the second intact"""
    old = bed.model(6) | {"second.safetensors": bed.weights(4), "tokenizer.json": bed.weights(1)}
    new = old | {"second.safetensors": bed.weights(4)}
    bed.publish(old)
    first = bed.node.mount(bed.reference)
    bed.restart(bed.node)
    bed.publish(new)
    bed.hub.log.clear()
    second = bed.node.mount(bed.reference)
    expect_equal(len(bed.node.blobs(len(old[WEIGHTS]))), 1)
    expect_files(first, old)
    bed.node.control("umount", first)
    expect_equal(len(bed.node.control("gc")["removed"]), 1)
    expect_files(second, new)
    expect_at_most(bed.origin_bytes(), 1.05 * len(new["second.safetensors"]))


def test_forks_and_formats(bed: Testbed) -> None:
    """a fork and an artifact get a file from a peer that has it under another name"""
    files = bed.model(9)
    renamed = {"renamed.bin": files[WEIGHTS]}
    bed.publish(files)
    bed.publish(renamed, suffix="-fork")
    artifact = bed.push_modelpack(bed.raw_layers(renamed))
    # The artifact can only be mounted without the registry's copy.
    bed.registry_file(sha256(files[WEIGHTS])).write_bytes(bytes(len(files[WEIGHTS])))
    bed.node.mount(bed.reference)
    bed.hub.log.clear()
    for node, reference in zip(bed.nodes, (artifact, f"{bed.reference}-fork", artifact), strict=True):
        expect_files(node.mount(reference), renamed)
        expect_equal(len(node.blobs(len(files[WEIGHTS]))), 1)
    expect_equal(bed.origin_bytes(kind="cdn"), 0)


def test_small_files(bed: Testbed) -> None:
    """later nodes get the files that Git stores from a peer, which spares the Hub's rate limit"""
    files = {f"{number}.json": f"small file {number}".encode() for number in range(8)}
    bed.publish(files)
    expect_files(bed.node.mount(bed.reference), files)
    bed.hub.log.clear()
    expect_files(bed.nodes[1].mount(bed.reference), files)
    expect_equal(bed.requests(kind="resolve"), [])


def test_peer_traffic(bed: Testbed) -> None:
    """chunkctl peers counts the files of a model that has no index"""
    def traffic() -> list[int]:
        return [sum(peer[field] for peer in node.control("peers")["peers"])
                for node, field in ((bed.node, "sentBytes"), (bed.nodes[1], "receivedBytes"))]

    files, before = bed.model(5), traffic()
    bed.publish(files)
    for node in bed.nodes[:2]:
        node.mount(bed.reference)
    for old, new in zip(before, traffic(), strict=True):
        assert new - old >= len(files[WEIGHTS]), (old, new)
