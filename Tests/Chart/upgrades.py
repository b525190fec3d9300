"""Checks upgrades of the chart from each release in releases/. scripts/check-chart runs it with Helm on PATH."""

import contextlib
import http.server
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from typing import Any

import yaml

HERE = pathlib.Path(__file__).resolve().parent
CHART = HERE.parent.parent / "charts/chunkd"
CA = {"ca.crt": "Y2VydGlmaWNhdGU=", "ca.key": "a2V5"}
# What a user may add with --set. Together they use every value that an earlier release lacks.
ADDITIONS = [
    "hostNetwork=false",
    "containerd.register=true,preheat.images[0].image=registry.example/a,preheat.images[0].nodeSelector.pool=gpu",
    "containerd.defaultSnapshotter=true,indexer.enabled=true,certificates.mode=issuer",
]

# Helm looks up every kind that the chart renders.
KINDS = {
    "v1": ["ConfigMap", "Node", "Pod", "Secret", "Service", "ServiceAccount"],
    "apps/v1": ["DaemonSet", "Deployment"],
    "batch/v1": ["Job"],
    "networking.k8s.io/v1": ["NetworkPolicy"],
    "node.k8s.io/v1": ["RuntimeClass"],
    "rbac.authorization.k8s.io/v1": ["ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"],
}
CLUSTER_SCOPED = {"ClusterRole", "ClusterRoleBinding", "Node", "RuntimeClass"}

Objects = dict[tuple[str, str], Any]


def discovery() -> dict[str, Any]:
    """The discovery documents of the API server, by path."""
    groups = [{"name": name.split("/")[0], "versions": [{"groupVersion": name, "version": "v1"}]} for name in KINDS if name != "v1"]
    documents: dict[str, Any] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
    }
    for name, kinds in KINDS.items():
        resources = [{"name": kind.lower() + "s", "kind": kind, "namespaced": kind not in CLUSTER_SCOPED} for kind in kinds]
        documents["/api/v1" if name == "v1" else f"/apis/{name}"] = {"groupVersion": name, "resources": resources}
    return documents


class APIServer(http.server.BaseHTTPRequestHandler):
    """Answers the discovery requests of Helm and the chart's `lookup` calls."""

    secret: Any = None

    def do_GET(self) -> None:
        body = {
            **discovery(),
            "/api/v1/nodes": {"apiVersion": "v1", "kind": "NodeList", "items": []},
            "/api/v1/namespaces/chunkd/secrets/chunkd-ca": APIServer.secret,
        }.get(self.path.split("?")[0])
        self.send_response(200 if body else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body or {"apiVersion": "v1", "kind": "Status", "reason": "NotFound", "code": 404}).encode())

    def log_message(self, format: str, *arguments: Any) -> None:
        pass


@contextlib.contextmanager
def api_server() -> Iterator[str]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), APIServer) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def set_secret(owner: str | None) -> None:
    """Makes the API server hold the Secret chunkd-ca. `owner` is the Helm release that created it, if any."""
    annotations = {"meta.helm.sh/release-name": owner} if owner else {}
    APIServer.secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "chunkd-ca", "annotations": annotations}, "data": CA}


def render(server: str, chart: pathlib.Path, *options: str) -> Objects:
    command = ["helm", "template", "chunkd", str(chart), "--namespace", "chunkd", "--is-upgrade", *options]
    command += ["--dry-run=server", "--kube-apiserver", server, "--kube-version", "1.34.0", "--disable-openapi-validation"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    expect(result.returncode == 0, f"{' '.join(options)} does not render: {result.stderr}")
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(result.stdout) if item}


def expect(condition: bool, message: str) -> None:
    if not condition:
        sys.exit(f"check-chart: {message}")


def check_reused_values(server: str, defaults: pathlib.Path) -> None:
    """--reuse-values replaces the chart's defaults with the earlier ones. Values that were added since must still apply."""
    set_secret("chunkd")
    with tempfile.TemporaryDirectory() as directory:
        chart = pathlib.Path(shutil.copytree(CHART, f"{directory}/chunkd"))
        shutil.copy(defaults, chart / "values.yaml")
        for addition in ADDITIONS:
            reused = render(server, chart, "--set", addition)
            merged = render(server, CHART, "--values", str(defaults), "--set", addition)
            different = [key for key in reused.keys() | merged.keys() if reused.get(key) != merged.get(key)]
            expect(not different, f"--reuse-values from {defaults.stem} with {addition} lacks defaults in {different}")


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


def main() -> None:
    releases = sorted((HERE / "releases").glob("*.yaml"))
    expect(len(releases) >= 2, "the values of the earlier releases are missing")
    with api_server() as server:
        for defaults in releases:
            check_reused_values(server, defaults)
        check_generated_ca(server)


if __name__ == "__main__":
    main()
