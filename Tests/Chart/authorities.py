"""Checks the modes `spire` and `certManager` against what those projects expect. scripts/check-chart runs it."""

import json
import pathlib
import subprocess
import tempfile
from typing import Any

import yaml
from helm import CHART, APIServer, Objects, api_server, expect, render, template

SPIRE = ("--set", "certificates.mode=spire,certificates.spire.helperImage=r.example:5000/helper:1,containerd.defaultSnapshotter=true")
CERT_MANAGER = ("--set", "certificates.mode=certManager,containerd.defaultSnapshotter=true")
IDENTITY = ("ClusterSPIFFEID", "chunkd-chunkd")


def settings(objects: Objects) -> Any:
    return yaml.safe_load(objects["ConfigMap", "chunkd"]["data"]["config.yaml"])


def pod(objects: Objects, kind: str, name: str) -> Any:
    return objects[kind, name]["spec"]["template"]["spec"]


def spiffe_id(template: str, node: str) -> str:
    """SPIRE's controller evaluates the template with Go's text/template, and so does Helm."""
    with tempfile.TemporaryDirectory() as directory:
        chart = pathlib.Path(directory)
        (chart / "templates").mkdir()
        (chart / "Chart.yaml").write_text("{apiVersion: v2, name: id, version: 1.0.0}")
        (chart / "values.yaml").write_text(json.dumps({"NodeMeta": {"Name": node, "UID": "1f-2e"}}))
        (chart / "templates/id.yaml").write_text("id: {{ with .Values }}" + template + "{{ end }}")
        return str(yaml.safe_load(subprocess.run(["helm", "template", chart], capture_output=True, timeout=60, check=True).stdout)["id"])


def check_spire(server: str) -> None:
    for others, options, wanted in [(["spire-server-spire"] * 2, (), "spire-server-spire"), (["a", "b"], (), None), ([], (), None),
                                    (["a"], ("--set", "certificates.spire.className=b"), "b")]:
        APIServer.spiffe_ids = [{"apiVersion": "spire.spiffe.io/v1alpha1", "kind": IDENTITY[0], "metadata": {"name": name},
                                 "spec": {"className": kind}}
                                for name, kind in [(IDENTITY[1], "old"), *zip("xy", others, strict=False)]]
        objects = render(server, CHART, *SPIRE, *options)
        found = objects[IDENTITY]["spec"].get("className"), objects[IDENTITY]["metadata"]["labels"].get("spire.spiffe.io/class-name")
        expect(found == (wanted, wanted), f"beside the classes {others}, the class is {found}")
    for node, name in [("n" * 63, "n" * 63), ("n" * 64, "node.-1f-2e")]:
        found_id = spiffe_id(objects[IDENTITY]["spec"]["spiffeIDTemplate"], node)
        expect(found_id == f"spiffe://chunkd.local/chunkd/node/{name}", f"a node of {len(node)} characters is {found_id}")
    expect([each["name"] for each in pod(objects, "DaemonSet", "chunkd")["initContainers"]] == ["install"], "the agent waits for SPIRE")
    expect({"r.example:5000/helper", "ghcr.io/spiffe/*"} <= set(settings(objects)["snapshotter"]["unpacked"]), "SPIRE needs the agent")


def check_cert_manager() -> None:
    for options, volume in [((), "tls"), (("--set", "certificates.certManager.trustBundle.configMap=roots"), "trust")]:
        objects = render(None, CHART, *CERT_MANAGER, *options)
        expect(settings(objects)["cluster"]["caFile"] == f"/etc/chunkd/{volume}/ca.crt", f"with {options}, peers have the wrong CAs")
        expect("quay.io/jetstack/*" in settings(objects)["snapshotter"]["unpacked"], "the CSI driver needs the agent")
        for spec in (pod(objects, "DaemonSet", "chunkd"), pod(objects, "Deployment", "chunkd-indexer")):
            mounts = {mount["mountPath"]: mount["name"] for container in spec["containers"] for mount in container["volumeMounts"]}
            expect(mounts[f"/etc/chunkd/{volume}"] == mounts.get("/run/indexers", volume) == volume, f"{options} gives the mounts {mounts}")
            source = next(each for each in spec["volumes"] if each["name"] == volume).get("configMap")
            expect(source == ({"name": "roots", "optional": True, "items": [{"key": "ca.crt", "path": "ca.crt"}]} if options else None),
                   f"with {options}, the CAs come from {source}")


def check_wrong_values() -> None:
    for key, value in [("chunkd.cluster.trustDomain", "spiffe://Example.org"), ("certificates.certManager.duration", "30d"),
                       ("certificates.certManager.issuer.kind", "clusterissuer")]:
        result = template(None, CHART, *CERT_MANAGER, "--set", f"{key}={value}")
        expect(f"{key} is {value}, but" in result.stderr, f"{key}={value} is not explained: {result.stderr}")
    render(None, CHART, *CERT_MANAGER, "--set", "certificates.certManager.issuer.kind=AWSPCAIssuer,certificates.certManager.duration=1h30m",
           "--set", "certificates.certManager.issuer.group=awspca.cert-manager.io")


if __name__ == "__main__":
    with api_server() as address:
        check_spire(address)
    check_cert_manager()
    check_wrong_values()
