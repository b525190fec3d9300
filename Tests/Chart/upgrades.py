"""Checks upgrades of the chart from earlier releases. scripts/check-chart runs it with Helm on PATH."""

import json
import pathlib
import shutil
import tempfile

import yaml
from helm import CHART, APIServer, api_server, expect, render, template

CA = {"ca.crt": "Y2VydGlmaWNhdGU=", "ca.key": "a2V5"}
# The part of the values.yaml of 0.5.0 that differs from this chart's.
COPIED = {
    "containerd": {"register": False, "restart": False, "registryAccess": False, "runtimeClass": "chunkd", "mirror": False},
    "gate": {"removeState": None},
    "controller": {"podEvents": None},
    "hostPID": False,
    "podDisruptionBudget": {"enabled": False, "minAvailable": 1},
}
REMOVED = [
    "containerd.register=true", "containerd.restart=true", "containerd.registryAccess=true", "containerd.runtimeClass=lazy",
    "containerd.mirror=true", "gate.removeState=false", "hostPID=true", "podDisruptionBudget.enabled=true",
]


def set_secret(owner: str | None) -> None:
    """Makes the API server hold the Secret chunkd-ca. `owner` is the Helm release that created it, if any."""
    annotations = {"meta.helm.sh/release-name": owner} if owner else {}
    APIServer.secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "chunkd-ca", "annotations": annotations}, "data": CA}


def check_removed_values(directory: str) -> None:
    mode = "--set=containerd.defaultSnapshotter=true"
    usual = render(None, CHART, mode)
    copied = pathlib.Path(directory, "copied.yaml")
    copied.write_text(json.dumps(COPIED))
    expect(render(None, CHART, mode, f"--values={copied}") == usual, "a copy of the values.yaml of 0.5.0 changes the installation")
    removed = "--set=" + ",".join(REMOVED)
    cures = [value.split("=")[0] + "=null" for value in REMOVED]
    refusal = template(None, CHART, removed, is_new=True).stderr
    expect(all(f"--set {cure}" in refusal for cure in cures), f"not all removed values are explained: {refusal}")
    expect(render(None, CHART, mode, removed, "--set=" + ",".join(cures)) == usual, "the advice for removed values does not help")


def check_reuse_is_refused(directory: str) -> None:
    """--reuse-values replaces the chart's values.yaml with that of the installed release."""
    chart = pathlib.Path(shutil.copytree(CHART, f"{directory}/chunkd"))
    values = yaml.safe_load((chart / "values.yaml").read_text())
    del values["defaults"]
    (chart / "values.yaml").write_text(json.dumps(values))
    expect("use --reset-then-reuse-values" in template(None, chart).stderr, "--reuse-values is not refused")


def check_runtime_class(server: str) -> None:
    """The upgrade deletes the release's RuntimeClass, so it must wait until no pod needs that."""
    pod = {"initContainers": [{"env": [{"name": "CONTAINERD_REGISTER", "value": "true"}]}]}
    APIServer.daemon_set = {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "chunkd"},
                            "spec": {"template": {"spec": pod}}}
    APIServer.runtime_classes = [
        {"metadata": {"name": "lazy", "annotations": {"meta.helm.sh/release-name": "chunkd"}}}, {"metadata": {"name": "gpu"}}]
    for name, phase, is_refused in [("lazy", "Running", True), ("lazy", "Succeeded", False), ("gpu", "Running", False)]:
        APIServer.pods = [{"metadata": {"name": "app", "namespace": "team"}, "spec": spec, "status": {"phase": phase}}
                          for spec in ({}, {"runtimeClassName": name})]
        result = template(server, CHART)
        expect(("team/app" in result.stderr) == (result.returncode != 0) == is_refused, f"a pod of {name} is {phase}: {result.stderr}")
    APIServer.daemon_set = None


def check_generated_ca(server: str) -> None:
    secret, issuer = ("Secret", "chunkd-ca"), ("Deployment", "chunkd-issuer")
    set_secret("chunkd")
    objects = render(server, CHART)
    expect(objects.get(secret, {}).get("data") == CA, "an upgrade with default values loses the generated CA")
    expect(objects == render(server, CHART, "--set", "certificates.mode=generated"), "nodes do not use the CA that was kept")
    expect(issuer in render(server, CHART, "--set", "certificates.mode=issuer"), "certificates.mode=issuer is ignored")
    set_secret(None)
    objects = render(server, CHART)
    expect(issuer in objects and secret not in objects, "the chart adopts a Secret that it did not create")
    APIServer.secret = None
    expect(render(server, CHART) == objects, "a release without a generated CA does not use the issuer")


def check_tag_fallback() -> None:
    """It is set during an outage, so it replaces only mirror-only pods, which have to change containerd's hosts."""
    for mode, replaced in (("containerd.defaultSnapshotter", []), ("mirrorOnly", ["chunkd", "chunkd-control-plane"])):
        before, after = (render(None, CHART, f"--set={mode}=true{value}") for value in ("", ",chunkd.cluster.tagFallback=24h"))
        changed = sorted(name for (kind, name), item in before.items() if kind in ("DaemonSet", "Deployment") and item != after[kind, name])
        expect(changed == replaced, f"with {mode}, cluster.tagFallback changes {changed}")
        expect(after["ConfigMap", "chunkd-preheat"]["data"]["tag-fallback"] == "24h", "running agents cannot read cluster.tagFallback")


def main() -> None:
    check_tag_fallback()
    with tempfile.TemporaryDirectory() as directory:
        check_removed_values(directory)
        check_reuse_is_refused(directory)
    with api_server() as server:
        check_runtime_class(server)
        check_generated_ca(server)


if __name__ == "__main__":
    main()
