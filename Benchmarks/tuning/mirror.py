"""One large layer in parallel ranges, as containerd 2 pulls it: through the mirror, and straight from the registry."""

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rig
from bench import MEBIBYTE, Bench
from rig import usage
from report import Run, show
from rig.shaped import Shape
from testbed import Testbed

CONNECTIONS, RANGE = 8, 8 * MEBIBYTE
MIRROR = "127.0.0.1:4712"
CURL = ["nsenter", "--net=/run/netns/chunkd-n1", "curl", "--silent", "--show-error"]


def download(url: str, size: int) -> Run:
    length = -(-size // CONNECTIONS)

    def part(first: int) -> int:
        end, requests = min(first + length, size), []
        for offset in range(first, end, RANGE):
            span = f"{offset}-{min(offset + RANGE, end) - 1}"
            requests += ["--next", "-f", "-o", "/dev/null", "-w", r"%{size_download}\n", "-r", span, url]
        return sum(map(int, rig.run(*CURL, *requests[1:]).split()))

    with ThreadPoolExecutor(CONNECTIONS) as pool:
        start = time.monotonic()
        if (received := sum(pool.map(part, range(0, size, length)))) != size:
            raise rig.Failed(f"{url}: received {received} of {size} bytes")
        return show(url.split("/")[2], {"seconds": round(time.monotonic() - start, 3)})


def ranges(bench: Bench) -> None:
    image = bench.real_image("python", is_indexed=False)
    size, layer = max((Path(blob).stat().st_size, Path(blob)) for blob in image.blobs)
    path = f"/v2/{image.repository}/blobs/sha256:{layer.parent.name}"
    manifest = rig.run("skopeo", "inspect", "--format", "{{.Digest}}", "--tls-verify=false",
                       f"docker://{image.reference(bench.storage.host)}").strip()
    with Testbed(bench, 1, Shape(link_rate=125_000_000), settings='mirror: {enabled: true, registries: "*"}') as testbed:
        query = f"?ns={testbed.registry.host}"
        usage.prepare(image.blobs, 2 * size)
        rig.run(*CURL, "-f", "-H", "Accept: application/vnd.oci.image.manifest.v1+json",
                f"http://{MIRROR}/v2/{image.repository}/manifests/{manifest}{query}")
        direct = download(f"http://{testbed.registry.host}{path}", size)
        bench.record("ranges", download(f"http://{MIRROR}{path}{query}", size), direct)
