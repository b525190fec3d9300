"""Runs the examples of README.md and docs/use/models.md as they are typed, with the programs in CHUNKD_PROGRAMS.

It installs chunkd in mount and network namespaces of its own, beside a local registry and a stand-in for the Hub. A command
of the README that is neither run here nor listed in ELSEWHERE fails the test.
"""

import contextlib
import random
import re
import urllib.request
from pathlib import Path

import pytest
import rig
from rig.stand_ins.hub import Hub

from . import examples, host
from .host import WORK, shell

TOP = Path(rig.TOP)
START = "systemctl enable --now chunkgate chunkd"
HELM_INSTALL = (
    "helm install chunkd charts/chunkd -n chunkd --create-namespace --set nodeSelector.chunkd=enabled "
    "--set image.repository=registry.example/chunkd --set containerd.defaultSnapshotter=true"
)
SCENARIO, SCENARIO_JOB = "cluster/kubernetes/scenarios/buckets", "cluster/kubernetes/test buckets"
# Commands that need more than this test has: the file that runs each, the text that does it, and the job that runs the file.
ELSEWHERE = {
    "make check": (".github/workflows/test.yml", "make check\n", None),
    "make test": (".ci/run", "make test\n", None),
    "make push REGISTRY=registry.example": ("scripts/check-push", "'^make push ' README.md", "scripts/check-push"),
    "kubectl label nodes node1 node2 chunkd=enabled": (SCENARIO, "PAGE=README.md documented 'kubectl label'", SCENARIO_JOB),
    HELM_INSTALL: (SCENARIO, "PAGE=README.md documented 'helm install'", SCENARIO_JOB),
    START: ("Tests/Packaging/try-inside", START, 'Tests/Packaging/try "$CHUNKD_PROGRAMS" -\n'),
}
# What the output of each command that runs here must contain.
EXPECTED = {
    "make demo": "demo: done",
    "make install": "",
    "mkdir": "",
    "chunkctl mount": "mounted hf://",
    "chunkctl stat --cluster": "1 of 1 nodes healthy",
    "chunkctl doctor": "STATUS",
    "chunkctl ui": "<title>chunkd</title>",
}
MODEL = {"config.json": b"{}", "model.safetensors": random.Random(rig.SEED).randbytes(1 << 20), "pytorch_model.bin": b"weights"}


def expected_output(command: str) -> str | None:
    return next((text for start, text in EXPECTED.items() if f"{command} ".startswith(f"{start} ")), None)


def check_coverage(commands: list[str]) -> None:
    unknown = [command for command in commands if command not in ELSEWHERE and expected_output(command) is None]
    assert not unknown, f"no test runs these examples of README.md: {unknown}"
    missing = [start for start in [*EXPECTED, *ELSEWHERE] if not any(command.startswith(start) for command in commands)]
    assert not missing, f"README.md no longer has these examples: {missing}"
    jobs = "".join(rig.run(TOP / "scripts/test", "--list", "--tier", tier) for tier in ("test", "long"))
    for command, (file, text, job) in ELSEWHERE.items():
        assert text in (TOP / file).read_text(), f"{file} no longer runs `{command}`"
        assert job is None or job in jobs, f"no job runs {job.strip()}, which tests `{command}`"


def web_page(command: str) -> str:
    log = WORK / "ui.log"
    log.unlink(missing_ok=True)
    server = rig.Process(["env", "-i", f"PATH={host.ENVIRONMENT['PATH']}", *command.split()], log)
    rig.until(60, f"{command} prints its URL", lambda: "#token=" in log.read_text())
    url = re.findall(r"(http://\S+)#token=", log.read_text())[0]
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as reply:
        page = str(reply.read().decode())
    server.stop()
    return page


def run_readme(commands: list[str], hub: Hub) -> None:
    for command in commands:
        if command == START:
            host.append("/etc/chunkd/config.yaml", f"hub.endpoint: {hub.endpoint}\nregistries: {{registry.example: {{plainHTTP: true}}}}")
            host.start_services()
        if (expected := expected_output(command)) is None:
            continue
        if command == "chunkctl ui":
            output = web_page(command)
        elif command.startswith("make "):
            output = shell(command, CHUNKD_PROGRAMS=rig.PROGRAMS, BUILT=rig.PROGRAMS, CHUNKD_DEMO_DIR=str(WORK))
        else:
            output = shell(command)
        assert expected in output, f"{command}: expected '{expected}' in: {output}"
        if command.startswith("chunkctl mount"):
            assert {path.name: path.read_bytes() for path in Path(command.split()[-1]).iterdir()} == MODEL


def run_models_page() -> None:
    """Each block starts without mounts. The first must also create its directories."""
    (WORK / "serve.py").write_text("import glob, os\nassert glob.glob(os.environ['HF_HUB_CACHE'] + '/models--org--model/snapshots/*/*')\n")
    shell(f"chunkctl image build {WORK}/model registry.example/models/llama:1")
    for number, block in enumerate(examples.blocks((TOP / "docs/use/models.md").read_text())):
        for directory in Path("/mnt").iterdir():
            if directory.is_mount():
                shell(f"chunkctl umount {directory}")
            if number == 0:
                directory.rmdir()
        for command in block:
            shell(command, WORK)


@pytest.mark.isolated("scripts/contained", "--isolate", "600")
def test_examples() -> None:
    readme = (TOP / "README.md").read_text()
    commands = examples.all_commands(readme)
    check_coverage(commands)
    with contextlib.closing(Hub()) as hub:
        (WORK / "model").mkdir()
        for name, content in MODEL.items():
            (WORK / "model" / name).write_bytes(content)
        for repository in ["org/model", *re.findall(r"hf://(\S+/\S+)", readme)]:
            hub.commit(repository, WORK / "model")
        hub.commit("org/model", WORK / "model", "v2")
        host.divert_writes()
        host.append("/etc/hosts", "127.0.0.1 registry.example")
        rig.Registry(port=80)
        try:
            run_readme(commands, hub)
            run_models_page()
        except Exception:
            for log in WORK.glob("*.log"):
                rig.say(f"--- {log.name}\n{log.read_text()[-2000:]}")
            raise
