"""Renders a chart with Helm, alone or against a stand-in API server, and says where its pods would run."""

import contextlib
import http.server
import json
import pathlib
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any, ClassVar

import yaml

HERE = pathlib.Path(__file__).resolve().parent
CHART = HERE.parent.parent / "charts/chunkd"
ROLE = "node-role.kubernetes.io/control-plane"

# Helm looks up every kind that the chart renders.
KINDS = {
    "v1": ["ConfigMap", "Node", "Pod", "ResourceQuota", "Secret", "Service", "ServiceAccount"],
    "admissionregistration.k8s.io/v1": ["ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyBinding"],
    "apps/v1": ["DaemonSet", "Deployment"],
    "batch/v1": ["Job"],
    "networking.k8s.io/v1": ["NetworkPolicy"],
    "node.k8s.io/v1": ["RuntimeClass"],
    "policy/v1": ["PodDisruptionBudget"],
    "scheduling.k8s.io/v1": ["PriorityClass"],
    "spire.spiffe.io/v1alpha1": ["ClusterSPIFFEID"],
    "storage.k8s.io/v1": ["CSIDriver"],
    "rbac.authorization.k8s.io/v1": ["ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"],
}
CLUSTER_SCOPED = {"ClusterRole", "ClusterRoleBinding", "ClusterSPIFFEID", "CSIDriver", "Node", "PriorityClass", "RuntimeClass"}
CLUSTER_SCOPED |= set(KINDS["admissionregistration.k8s.io/v1"])

Objects = dict[tuple[str, str], Any]


def discovery() -> dict[str, Any]:
    """The discovery documents of the API server, by path."""
    groups = [{"name": name.split("/")[0], "versions": [{"groupVersion": name, "version": name.split("/")[1]}]}
              for name in KINDS if name != "v1"]
    documents: dict[str, Any] = {
        "/version": {"major": "1", "minor": "34", "gitVersion": "v1.34.0"},
        "/api": {"kind": "APIVersions", "versions": ["v1"]},
        "/apis": {"kind": "APIGroupList", "groups": groups},
    }
    for name, kinds in KINDS.items():
        resources = [{"name": kind.lower() + ("es" if kind.endswith("s") else "s"), "kind": kind, "namespaced": kind not in CLUSTER_SCOPED}
                     for kind in kinds]
        documents["/api/v1" if name == "v1" else f"/apis/{name}"] = {"groupVersion": name, "resources": resources}
    return documents


class APIServer(http.server.BaseHTTPRequestHandler):
    """Answers the discovery requests of Helm and the chart's `lookup` calls."""

    secret: Any = None
    nodes: ClassVar[list[Any]] = []
    daemon_set: Any = None
    pods: ClassVar[list[Any]] = []
    spiffe_ids: ClassVar[list[Any]] = []
    runtime_classes: ClassVar[list[Any]] = []

    def do_GET(self) -> None:
        body = {
            **discovery(),
            "/api/v1/nodes": {"apiVersion": "v1", "kind": "NodeList", "items": APIServer.nodes},
            "/api/v1/namespaces/chunkd/secrets/chunkd-ca": APIServer.secret,
            "/api/v1/namespaces/chunkd/pods": {"apiVersion": "v1", "kind": "PodList", "items": APIServer.pods},
            "/api/v1/pods": {"apiVersion": "v1", "kind": "PodList", "items": APIServer.pods},
            "/apis/node.k8s.io/v1/runtimeclasses": {
                "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClassList", "items": APIServer.runtime_classes},
            "/apis/spire.spiffe.io/v1alpha1/clusterspiffeids": {
                "apiVersion": "spire.spiffe.io/v1alpha1", "kind": "ClusterSPIFFEIDList", "items": APIServer.spiffe_ids},
            "/apis/apps/v1/namespaces/chunkd/daemonsets/chunkd": APIServer.daemon_set,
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


def expect(condition: bool, message: str) -> None:
    if not condition:
        sys.exit(f"check-chart: {message}")


def template(
    server: str | None, chart: pathlib.Path, *options: str, version: str = "1.34.0", is_new: bool = False
) -> subprocess.CompletedProcess[str]:
    """With a server, the chart sees it as during `helm upgrade`. Only a new installation needs a mode."""
    command = ["helm", "template", "chunkd", str(chart), "--namespace", "chunkd", "--kube-version", version, *options]
    if not is_new:
        command.append("--is-upgrade")
    if server:
        command += ["--dry-run=server", "--kube-apiserver", server, "--disable-openapi-validation"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def render(server: str | None, chart: pathlib.Path, *options: str, version: str = "1.34.0") -> Objects:
    result = template(server, chart, *options, version=version)
    expect(result.returncode == 0, f"{' '.join(options)} does not render: {result.stderr}")
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.load_all(result.stdout, yaml.CSafeLoader) if item}


def hook_events(item: Any) -> list[str]:
    return [event for event in item["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",") if event]


def node(labels: dict[str, str], taint: str | None = None) -> Any:
    spec = {"taints": [{"key": taint, "effect": "NoSchedule"}]} if taint else {}
    labels = {"kubernetes.io/os": "linux", "kubernetes.io/arch": "amd64", **labels}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node", "labels": labels}, "spec": spec}


NODES = {
    "a worker": node({}),
    "a tainted worker": node({"pool": "gpu"}, "nvidia.com/gpu"),
    "a schedulable control plane": node({ROLE: ""}),
    "a tainted control plane": node({ROLE: ""}, ROLE),
}


def runs_on(pod: Any, target: Any) -> bool:
    """The scheduler's rules for selectors, required node affinity and taints without a value."""
    labels = target["metadata"]["labels"]

    def holds(rule: Any) -> bool:
        has_key, has_value = rule["key"] in labels, labels.get(rule["key"]) in rule.get("values", [])
        return {"Exists": has_key, "DoesNotExist": not has_key, "In": has_value, "NotIn": not has_value}[rule["operator"]]

    def is_tolerated(taint: Any) -> bool:
        return any(all(each.get(key) in (None, taint[key]) for key in ("key", "effect")) for each in pod.get("tolerations") or [])

    affinity = (pod.get("affinity") or {}).get("nodeAffinity", {})
    terms = affinity.get("requiredDuringSchedulingIgnoredDuringExecution", {}).get("nodeSelectorTerms")
    return (
        pod.get("nodeSelector", {}).items() <= labels.items()
        and (terms is None or any(all(map(holds, term["matchExpressions"])) for term in terms))
        and all(map(is_tolerated, target["spec"].get("taints", [])))
    )


def pods_on(objects: Objects, target: Any, hooks: bool = False) -> int:
    """How many agents the node gets, or with `hooks`, how many pods of the hooks' DaemonSets."""
    daemon_sets = [item for (kind, _), item in objects.items() if kind == "DaemonSet" and bool(hook_events(item)) == hooks]
    return sum(runs_on(item["spec"]["template"]["spec"], target) for item in daemon_sets)
