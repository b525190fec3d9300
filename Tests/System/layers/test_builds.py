"""BuildKit makes the same layers as on overlayfs, and finds each step's changes without reading the base."""

import subprocess
import tarfile

import pytest
import rig
from rig import docker
from rig.container_host import Host
from rig.cri import TIMEOUT, Containerd
from rig.memory_registry import Layer

pytestmark = pytest.mark.long

STEPS = """FROM {0} AS first
RUN mv /srv/site /srv/old && mv /srv/tool /opt/tool && mv /srv/keep/a /opt/a && ln /opt/a /opt/b
RUN chown -R 1000:1000 /srv/old && chmod 4750 /srv/keep/b
RUN mkdir /srv/site && rm /srv/old/inner/d && mv /srv/old/inner /srv/site/ && echo more >>/srv/site/inner/c && rm /srv/old/one
FROM first
COPY --from=first /srv/site /copy
COPY --link --from=first /opt /linked
RUN --mount=from=first,source=/srv,target=/mnt cp -a /mnt/old /from-mount
RUN chmod g=u /etc/passwd
USER app
RUN id >/tmp/id
"""
LISTING = """cd /; for top in srv opt copy linked from-mount tmp; do find $top; done | sort >/dev/shm/all
xargs stat -c '%n %F %a %u:%g' </dev/shm/all; while read -r name; do [ ! -f $name ] || sha256sum $name; done </dev/shm/all"""


def link(name, target):
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname, entry.mode = tarfile.LNKTYPE, target, 0o644
    return entry, b""


@pytest.mark.parametrize("has_link", [False, True], ids=["ordinary", "hard link in a renamed directory"])
def test_build(scene, has_link):
    names = ("site/one", "site/inner/c", "site/inner/d", "site/inner/e", "keep/a", "keep/b", "tool")
    entries = [(tarfile.TarInfo(f"srv/{name}"), scene.random.randbytes(70_000)) for name in names]
    files = Layer.of_entries(entries + ([link("srv/site/two", "srv/site/one")] if has_link else []))
    base = scene.image(docker.shell_layer(), files, is_indexed=True).reference

    def built(daemon):
        daemon("pull", "--quiet", base)
        daemon.build("built", STEPS.format(base))
        return daemon("run", "--rm", "--network", "none", "--user", "root", "built", "/bin/sh", "-ec", LISTING), daemon.layers("built")

    with Containerd(scene.disk / f"plain-{has_link}", scene.registry) as containerd, docker.Docker(containerd, []) as daemon:
        their_files, their_layers = built(daemon)
    with Host(scene.disk / f"builder-{has_link}", scene.registry) as host, docker.on_chunkd(host) as daemon:
        our_files, our_layers = built(daemon)
    assert our_files == their_files
    assert our_layers == their_layers


def test_numbers_in_a_mounted_stage(scene):
    """awk's numbers are doubles. BuildKit mounts the stage's active snapshot, or a view once another step builds on it."""
    base = scene.image(docker.shell_layer(), is_indexed=True).reference
    check = """RUN --mount=from=first,target=/mnt ! touch /mnt/written && \\
    stat -c %i /mnt/opt/* | awk '{ printf "%.0f\\n", $1 }' | sort -u | wc -l >>/tmp/counts"""
    steps = f"FROM {base} AS first\nRUN cd /opt && touch $(seq 50)\nFROM {base} AS second\n{check}\n"
    steps += f"FROM first\nCOPY --from=second /tmp/counts /tmp/\n{check}\n"
    with Host(scene.disk / "builder-numbers", scene.registry) as host, docker.on_chunkd(host) as daemon:
        daemon("pull", "--quiet", base)
        daemon.build("built", steps)
        counts = daemon.run("built", "cat /tmp/counts").split()
        assert counts == ["50", "50"], counts


def test_base_is_not_read(scene):
    """A comparison of whole trees would inspect the files of the base."""
    count = 10
    base = scene.image(docker.shell_layer(), Layer.of_files({f"unread/{number}": b"" for number in range(count)}), is_indexed=True)
    with Host(scene.disk / "builder-unread", scene.registry) as host, docker.on_chunkd(host) as daemon:
        daemon("pull", "--quiet", base.reference)
        calls, log = scene.disk / "build-calls", scene.disk / "build-strace.log"
        pids = [word for pid in (daemon.process.child.pid, host.containerd.process.child.pid) for word in ("--attach", str(pid))]
        tracer = rig.Process(["strace", "--follow-forks", "--trace", "%%stat", "--string-limit", "512", "--output", calls, *pids], log)
        try:
            rig.until(TIMEOUT, "strace is attached", lambda: log.read_text().count("attached") >= 2)
            daemon.build("built", f"FROM {base.reference}\nRUN echo 1 >/first-step\nRUN echo 2 >/second-step\n")
        finally:
            tracer.stop()
        found = calls.read_text()
        assert "/second-step" in found and "/unread/" not in found


def test_a_pipeline_attaches_a_trace(scene):
    """The command of docs/use/indexes.md. The first node that starts the image then replays the trace."""
    files = Layer.of_files({name: scene.random.randbytes(4 << 20) for name in ("read", "unread")})
    image = scene.image(docker.shell_layer(), files, is_indexed=True)
    with Host(scene.disk / "pipeline", scene.registry) as host, docker.on_chunkd(host) as daemon:
        start = daemon.command("run", "--rm", "--network", "none", image.reference, "/bin/cp", "/read", "/dev/null")
        rig.run(*host.command("chunkctl", "trace", "record", image.reference, "--attach", "--config", host.config, "--", *start),
                cwd=host.directory)
        trace = host.control("trace", "show", image.reference)
    assert "artifactDigest" in trace and {"/busybox", "/read"} <= {run["file"] for run in trace["runs"]}, trace
    assert trace["chunks"] < trace["imageChunks"], trace
    with Host(scene.disk / "first-node", scene.registry) as host:
        host.containerd.pull(image)
        rig.until(TIMEOUT, "the trace is replayed", lambda: '"access trace replayed"' in host.log("chunkd"))


def test_a_canceled_pipeline_attaches_no_trace(scene):
    """chunkctl gets SIGTERM, as from a canceled job, after the command's first reads."""
    image = scene.image(docker.shell_layer(), is_indexed=True)
    with Host(scene.disk / "canceled-pipeline", scene.registry) as host, docker.on_chunkd(host) as daemon:
        start = daemon.command("run", "--rm", "--network", "none", image.reference, "/bin/true")
        record = host.command("chunkctl", "trace", "record", image.reference, "--attach", "--config", host.config,
                              "--", "sh", "-ec", '"$@"; kill $PPID; exec sleep 60', "-", *start)
        done = subprocess.run(record, cwd=host.directory, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert done.returncode == 1 and "written, but not attached" in done.stderr, done
        shown = subprocess.run(host.command("chunkctl", "trace", "show", image.reference, "--config", host.config),
                               capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert "no trace is attached" in shown.stderr, shown
