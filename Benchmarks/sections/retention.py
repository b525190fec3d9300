"""New nodes get an image or a model that only holders still have."""

import contextlib
import subprocess
import time
from collections.abc import Iterator

import cloud_disk
import inputs
import rig
from bench import Bench, Image
from cloud_nodes import CHART_SETTINGS, CloudRuntime, start_indexer
from report import Run, show
from rig import usage
from rig.hub_cluster import ENDPOINT, HOST, HUB_PORT, network_namespace
from rig.shaped import REGIONAL
from rig.stand_ins.hub import Hub
from rows import CloudCase
from sections import cloud
from testbed import SCRIPTS, Testbed

BUDGET = "50GiB"
HOLDERS = [1, 2, 3]
PIPELINE, EVENING, MORNING = 4, 5, 6
# A node learns a trace from the first minute of reads.
TRACE_SECONDS = 65


@contextlib.contextmanager
def cluster(bench: Bench, section: str, holders: int, others: int) -> Iterator[Testbed]:
    """The first nodes are the holders."""
    settings = f"{CHART_SETTINGS}\nhub.endpoint: {ENDPOINT}"
    with cloud_disk.new_disk(), Testbed(bench, holders + others, REGIONAL, settings=settings, zones="a") as testbed:
        try:
            start_indexer(testbed)
            for node in range(1, holders + 1):
                config = testbed.node_directory(node) / "config.yaml"
                config.write_text(config.read_text().replace("\ncluster:\n", f"\ncluster:\n  retain: {BUDGET}\n"))
                testbed.run(SCRIPTS / "scenarios/restart", node)
            for node in range(1, testbed.count + 1):
                testbed.await_members(node, testbed.count)
            yield testbed
        finally:
            cloud.keep_logs(testbed, section)


def retain_and_leave(testbed: Testbed, node: int, reference: str) -> None:
    show("retain", testbed.control(node, "retain", reference, "--wait", timeout=1800))
    testbed.stop_node(node)
    testbed.drop_page_cache(node)


def start_from_holders(testbed: Testbed, node: int, image: Image, case: CloudCase) -> Run:
    runtime = CloudRuntime(testbed, node, "chunkd")
    for holder in HOLDERS:
        testbed.drop_page_cache(holder)
    with cloud.cold_start(runtime, image, case) as (run, _):
        run |= {"engine": testbed.control(node, "stat")["reads"]["engine"], "sources": testbed.bytes_by_source(node)}
    return show(f"node {node}", run | cloud.registry_traffic(testbed, image))


def starts(case: CloudCase, bench: Bench) -> None:
    image = bench.real_image(case.image, is_indexed=False)
    with cluster(bench, f"retained-{case.image}", len(HOLDERS), 3) as testbed:
        retain_and_leave(testbed, PIPELINE, image.reference(testbed.registry.host))
        testbed.await_members(EVENING, testbed.count - 1)
        prepared = start_from_holders(testbed, EVENING, image, case)
        time.sleep(max(0, TRACE_SECONDS - (prepared["seconds"] - prepared["pull_seconds"])))
        show("drain", testbed.control(EVENING, "drain", "--no-hydrate"))
        testbed.run(SCRIPTS / "indexer", "stop")
        for node in (EVENING, HOLDERS[-1]):
            testbed.stop_node(node)
        testbed.await_members(MORNING, testbed.count - 3)
        morning = start_from_holders(testbed, MORNING, image, case)
    baseline = cloud.baseline(bench, case, "erofs", bench.round)
    bench.record("prepared", prepared, baseline)
    bench.record("morning", morning, baseline)


def read_model(bench: Bench, holders: int) -> Run:
    """From the mount until every byte is read."""
    source = inputs.model(bench.cache)
    sizes = {path.name: path.stat().st_size for path in sorted(source.iterdir())}
    size = sum(sizes.values())
    reader = holders + 2
    # In the registry's namespace, no client can reach the real Hub.
    with (cluster(bench, f"retained-model-{holders}", holders, 2) as testbed, network_namespace("chunkd-reg"),
          contextlib.closing(Hub(HOST, HUB_PORT)) as hub):
        hub.commit(inputs.MODEL, source)
        retain_and_leave(testbed, holders + 1, f"hf://{inputs.MODEL}")
        testbed.run(SCRIPTS / "indexer", "stop")
        testbed.await_members(reader, holders + 1)
        for node in range(1, holders + 1):
            testbed.limit_link(node, "200mbit")
        usage.prepare([], 2 * size)
        usage.back_large_pages(2 * size)
        start = time.monotonic()
        target = testbed.mount(reader, f"hf://{inputs.MODEL}")
        subprocess.run(["cat", *sizes], cwd=target, stdout=subprocess.DEVNULL, timeout=300, check=True)
        seconds = round(time.monotonic() - start, 3)
        rig.run("diff", "-rq", source, target)
        sources = testbed.bytes_by_source(reader)
    run = show(f"{holders} holders", {"seconds": seconds, "model": inputs.MODEL, "model_bytes": size, "sources": sources})
    if sum(count for kind, count in sources.items() if kind not in ("peer", "local")) > size / 100:
        raise rig.Failed("the model did not come from the holders")
    return run


def model(bench: Bench) -> None:
    bench.record("read", read_model(bench, 4), read_model(bench, 1))
