"""Figures of ordinary images: with a lazy index, and what making an index or an image costs."""

import json
import os
import random
import resource
import shutil
import statistics
import subprocess
import time

import rig
from rig.nodes import DIRECTORY, REGISTRY, SCRIPTS

ROUNDS = 3
LINK = "200mbit"
TOGETHER = 8
READS = 64
# A round of random reads is over in a second, and the speed of a shared machine changes from second to second.
READ_ROUNDS = 15
# Bytes between two reads of one file, so that no two need the same chunk.
APART = 8 << 20


def cost(command, **options):
    """Runs a command; its seconds, the CPU seconds of it and its children, and the most memory of one of them in bytes."""
    before, begin = resource.getrusage(resource.RUSAGE_CHILDREN), time.monotonic()
    process = subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL, **options)
    _, status, usage = os.wait4(process.pid, 0)
    seconds = time.monotonic() - begin
    if status != 0:
        raise rig.Failed(f"{command[0]}: status {status}")
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return round(seconds, 2), round(used, 2), usage.ru_maxrss << 10


class Ordinary:
    """Beside `Bench`, which has the cluster, the images and the rows."""

    def make_index(self, image):
        """Makes the lazy index of an image, signed for this cluster's nodes; what it cost."""
        authority = f"{DIRECTORY}/pki"
        if not os.path.exists(f"{authority}/pipeline.crt"):
            rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", authority, "pipeline", "--indexer")
        return cost(["nsenter", "--net=/run/netns/chunkd-reg", f"{rig.PROGRAMS}/chunkctl", "image", "index", image,
                     "--plain-http", "--cert", f"{authority}/pipeline.crt", "--key", f"{authority}/pipeline.key"])

    # ---------------------------------------------------------------------------------------------- with an index

    def indexed(self):
        """The container start of `start`, of the ordinary image as it is."""
        images, ours, floors = self.images, [], []
        self.make_index(images.indexed)
        self.cluster.rates(LINK, "off")
        for _ in range(ROUNDS):
            floors.append(self.cold_start("overlayfs", images.ordinary))
            ours.append(self.cold_start("chunkd", images.indexed))
        self.cluster.rates("off", "off")
        ratio = statistics.median(a["output_after_seconds"] / b["output_after_seconds"] for a, b in zip(ours, floors))
        self.row("ordinary image of 320 MiB with a lazy index, entrypoint reads 8 %, registry at 200 Mbit/s: time to first output ÷ "
                 "overlayfs", ratio, "", "≤ 0.3", ratio <= 0.3, chunkd=ours, overlayfs=floors)
        read = images.details["entrypoint_reads_bytes"]
        ratio = statistics.median(a["registry_bytes"] / read for a in ours)
        self.row("the same, without a trace: bytes fetched ÷ bytes the entrypoint reads", ratio, "", "≤ 1.15", ratio <= 1.15,
                 entrypoint_reads_bytes=read)

    def indexed_together(self):
        self.make_index(self.images.indexed)
        alone, all_of_them = self.at_the_same_instant(self.images.indexed)
        ratio = statistics.median(a["registry_bytes"] / b["registry_bytes"] for a, b in zip(all_of_them, alone))
        self.row("8 nodes start the indexed image at the same instant: registry bytes ÷ bytes one node needs", ratio, "", "≤ 1.2",
                 ratio <= 1.2, alone=alone, together=all_of_them)

    # ------------------------------------------------------------------------------------------------- what it costs

    def index(self):
        """An image of files as distributions have them: what an index costs, and random reads through it."""
        cluster, work = self.cluster, os.path.join(rig.WORK, "usr")
        layout, image = f"{work}/layout", f"{REGISTRY}/bench/usr:1"
        os.makedirs(work)
        rig.run("umoci", "init", "--layout", layout)
        rig.run("umoci", "new", "--image", layout + ":1")
        rig.run("umoci", "insert", "--image", layout + ":1", "/usr/lib/x86_64-linux-gnu", "/lib")
        self.images._copy(layout + ":1", image)
        blobs = sorted((os.path.getsize(f"{layout}/blobs/sha256/{name}"), name) for name in os.listdir(f"{layout}/blobs/sha256"))
        packed, layer = blobs[-1][0], f"{layout}/blobs/sha256/{blobs[-1][1]}"
        size = int(rig.run("sh", "-c", f"zcat <{layer} | wc -c"))
        ours, floors = [], []
        for _ in range(ROUNDS):
            floors.append(cost(["sh", "-c", f"zcat <{layer} | sha256sum"])[1])
            ours.append(self.make_index(image)[1])
        ratio = statistics.median(a / b for a, b in zip(floors, ours))
        self.row("making a lazy index: bytes of the layers per CPU second ÷ `zcat | sha256sum`", ratio, "", "≥ 0.7", ratio >= 0.7,
                 index_cpu_seconds=ours, sha256sum_cpu_seconds=floors, archive_bytes=size)
        index = sum(part["size"] for part in self.index_parts(image))
        self.row("size of the index ÷ compressed image", round(100 * index / packed, 2), " %", "≤ 1.5 %", index <= 0.015 * packed,
                 index_bytes=index, image_bytes=packed)
        self.random_reads(image)
        shutil.rmtree(work)

    @staticmethod
    def index_parts(image):
        """The parts of an image's index, as the registry lists them."""
        repository = image.split("/", 1)[1].rsplit(":", 1)[0]

        def document(name):
            text = rig.run("nsenter", "--net=/run/netns/chunkd-reg", "curl", "-sSf", "-H", "Accept: application/vnd.oci.image.manifest.v1+json",
                           "-H", "Accept: application/vnd.oci.image.index.v1+json", f"http://{REGISTRY}/v2/{repository}/manifests/{name}")
            return json.loads(text)
        manifest = rig.run("nsenter", "--net=/run/netns/chunkd-reg", "skopeo", "inspect", "--tls-verify=false", "--format",
                           "{{.Digest}}", f"docker://{image}").strip()
        return document(document(manifest.replace(":", "-"))["manifests"][0]["digest"])["layers"]

    def random_reads(self, image):
        rounds = [self.random_round(image, random.Random(seed)) for seed in range(READ_ROUNDS)]
        ratio = statistics.median(found["p50_ms"] / found["curl_p50_ms"] for found in rounds)
        self.row("cold random 4 KiB read of a gzip layer, p50 ÷ ranged curl of the compressed span", ratio, "", "≤ 1.6", ratio <= 1.6,
                 reads=READS, **{name: [found[name] for found in rounds] for name in rounds[0]})

    def random_round(self, image, chance):
        """One page of files chosen by chance, far from each other, beside curl for as many bytes as chunkd fetched for each."""
        cluster = self.cluster
        mount, repository = f"{cluster.directory(1)}/mnt", image.split("/", 1)[1].rsplit(":", 1)[0]
        os.makedirs(mount, exist_ok=True)
        cluster.clear(1)
        layer = json.loads(rig.run("nsenter", "--net=/run/netns/chunkd-reg", "skopeo", "inspect", "--raw", "--tls-verify=false",
                                   f"docker://{image}"))["layers"][-1]
        url = f"http://{REGISTRY}/v2/{repository}/blobs/{layer['digest']}"
        # Otherwise the registry would read the layer from its disk for the first side, and from memory for the second.
        rig.run("nsenter", "--net=/run/netns/chunkd-reg", "curl", "-sSf", "-o", "/dev/null", url)
        cluster.control(1, "mount", image, mount)
        # Each once: a library may have many names.
        found = sorted(rig.run("find", mount, "-type", "f", "-size", "+4096k").splitlines())
        large = {os.stat(path).st_ino: path for path in found}.values()
        places = [(path, at) for path in large for at in range(0, os.path.getsize(path) - 4096, APART)]
        ours, log = [], cluster.log_size()
        for path, at in chance.sample(places, min(READS, len(places))):
            begin = time.monotonic()
            with open(path, "rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
                os.pread(file.fileno(), 4096, at)
            ours.append(1000 * (time.monotonic() - begin))
        span = cluster.sent(log, repository)[0] // len(ours)
        cluster.control(1, "umount", mount)
        cluster.control(1, "image", "rm", image)
        floors = []
        for _ in ours:
            first = chance.randrange(layer["size"] - span)
            floors.append(1000 * float(rig.run(
                "nsenter", "--net=/run/netns/chunkd-n1", "curl", "-sSf", "-o", "/dev/null", "-w", "%{time_total}", "-r",
                f"{first}-{first + span - 1}", url)))
        return {"p50_ms": round(statistics.median(ours), 2), "curl_p50_ms": round(statistics.median(floors), 2), "span_bytes": span}

    def build(self):
        """An image of this machine's /usr, beside tar and zstd. Both read it from the disk."""
        out = os.path.join(rig.WORK, "built")
        rig.settle()
        floor = cost(["sh", "-c", f"tar -C / -c usr | zstd -3 -T0 -q -o {out}.tar.zst"])[0]
        os.remove(out + ".tar.zst")
        rig.settle()
        seconds, _, memory = cost([f"{rig.PROGRAMS}/chunkctl", "image", "build", "/usr", f"oci:{out}:1"])
        shutil.rmtree(out)
        ratio = seconds / floor
        self.row("`chunkctl image build /usr`: time ÷ `tar | zstd -3 -T0`", ratio, "", "≤ 1.0", ratio <= 1,
                 build_seconds=seconds, tar_seconds=floor)
        self.row("the same: most memory", round(memory / 1048576), " MiB", "≤ 256", memory <= 256 << 20)
