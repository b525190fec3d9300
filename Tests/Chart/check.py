"""Checks the chart: what it renders to, its values, alerts and dashboard. scripts/check-chart runs it.

  check.py rendered VALUES RENDERED…  each rendering, against the Kubernetes schemas and what each container may do
  check.py sources                    values all used, alerts all tested and in the manual, metrics all exist
"""
import json
import pathlib
import re
import sys
from urllib.parse import urlsplit

import jsonschema
import yaml
from helm import NODES, runs_on
from schemas import violations

root = pathlib.Path(__file__).resolve().parent.parent.parent
chart = root / "charts/chunkd"
# The least that Chart.yaml allows, and the newest there are schemas for.
VERSIONS = ["1.29", "1.37"]
# Kinds of operators, without a schema here: what must be in their spec.
CUSTOM = {
    "ServiceMonitor": {"selector", "endpoints"}, "PrometheusRule": {"groups"},
    "ClusterSPIFFEID": {"spiffeIDTemplate", "podSelector", "namespaceSelector"},
}
# Containers that reach the host. Every other one has no rights at all.
HOST = {"install", "gate"}
problems = []


def expect(condition, what):
    if not condition:
        problems.append(what)


def merged(base, over):
    out = dict(base)
    for key, value in over.items():
        both = isinstance(value, dict) and isinstance(base.get(key), dict)
        out[key] = merged(base[key], value) if both else value
    return out


def values_with(over):
    return merged(yaml.safe_load((chart / "values.yaml").read_text()), over)


def schema_errors(values):
    schema = json.loads((chart / "values.schema.json").read_text())
    return [error.message for error in jsonschema.Draft7Validator(schema).iter_errors(values)]


def check_mirror_pod(pod, values):
    """At most the hosts directory is writable, and not for the agent."""
    mirror = values["mirror"]
    later = dict.fromkeys(("later-hosts", "/" + path.split("/")[1], True) for path in mirror["laterHostsDirs"])
    wanted = [("relay", mirror["hostsDir"], False), ("restore", mirror["hostsDir"], False), *later] if mirror["hostsDir"] else []
    if mirror["containerdRoot"]:
        content = mirror["containerdRoot"] + "/io.containerd.content.v1.content/"
        wanted += [("agent", content + name, True) for name in ("blobs/sha256", "ingest")]
    paths = {volume["name"]: volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume}
    containers = pod.get("initContainers", []) + pod["containers"]
    found = [(container["name"], f"{paths[mount['name']]}/{mount.get('subPath', '')}".rstrip("/"), mount.get("readOnly", False))
             for container in containers for mount in container["volumeMounts"] if mount["name"] in paths]
    roots = {path.split("/io.containerd")[0] for _, path, _ in wanted}
    expect(found == wanted and len(paths) == len(roots), f"a mirror-only pod mounts {found} of {paths}")
    created = {volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume and volume["hostPath"]["type"] != "Directory"}
    expect(created <= {mirror["hostsDir"]}, f"the kubelet may create {created}")
    expect(not HOST & {container["name"] for container in containers}, "a mirror-only pod has a privileged container")
    expect(pod["hostNetwork"], "containerd cannot reach the mirror")


def check_names(pod, values):
    """An agent that serves images has the node's resolver, and still gets the addresses of stores in the cluster."""
    containers = {container["name"]: container for container in pod["containers"]}
    if not values["containerd"]["defaultSnapshotter"] or "gate" not in containers:
        return
    paths = {volume["name"]: volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume}
    mounts = {mount["mountPath"]: paths.get(mount["name"]) for mount in containers["agent"]["volumeMounts"]}
    expect(pod["dnsPolicy"] == "Default" or mounts.get("/etc/resolv.conf") == "/etc/resolv.conf", "pulls depend on the cluster's DNS")
    hosts = [urlsplit(url).hostname for url in values["chunkd"].get("s3", {}).get("endpoints", [])]
    if services := [host for host in hosts if "svc" in host.split(".")]:
        found = containers.get("service-names", {}).get("env")
        expect(found == [{"name": "NAMES", "value": " ".join(services)}], f"only {found} of {services} are looked up")
        expect(pod["dnsPolicy"] == "ClusterFirstWithHostNet" and "/run/chunkd-services" in mounts, "the agent gets no addresses")


def check_pod(pod, values):
    check_names(pod, values)
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    for container in pod.get("initContainers", []) + pod["containers"]:
        name, context = container["name"], container["securityContext"]
        expect(container["resources"].get("limits", {}).get("memory"), f"{name}: no memory limit")
        empty = [variable["name"] for variable in container.get("env", []) if variable.get("value") == ""]
        expect(not empty, f"{name}: kubectl reports the empty variables {empty} as changed at every apply")
        expect(context["readOnlyRootFilesystem"], f"{name}: may write to its root")
        mounts = [mount["name"] for mount in container["volumeMounts"]]
        expect(set(mounts) <= set(volumes), f"{name}: mounts {set(mounts) - set(volumes)}, which is no volume")
        if name in HOST:
            expect(context["privileged"] and "ports" not in container, f"{name}: must be privileged, without ports")
            continue
        expect(context.get("privileged") is False, f"{name}: privileged")
        added = {"add": ["NET_BIND_SERVICE"]} if name == "relay" else {}
        expect(context["capabilities"] == {"drop": ["ALL"], **added}, f"{name}: has capabilities")
        expect((context["runAsNonRoot"] and context["runAsUser"] > 0) == (name not in ("relay", "restore")), f"{name}: may be root")
        expect(context["allowPrivilegeEscalation"] is False, f"{name}: may gain rights")
        expect(context["seccompProfile"] == {"type": "RuntimeDefault"}, f"{name}: no seccomp profile")
        expect("host" not in mounts, f"{name}: sees the host")
    agent = next(container for container in pod["containers"] if container["name"] == "agent")
    expect(agent["livenessProbe"]["httpGet"]["path"] == "/livez", "agent: liveness is not /livez")
    expect(agent["readinessProbe"]["httpGet"]["path"] == "/readyz", "agent: readiness is not /readyz")
    expect(pod["priorityClassName"] == values["priorityClassName"], "priorityClassName is lost")
    expect("hostPID" not in pod and "hostIPC" not in pod, "the pod shares more with the host than it needs")
    if values["mirrorOnly"] or pod["containers"][0]["name"] == "relay":
        check_mirror_pod(pod, values)
        return
    gate = next(container for container in pod["containers"] if container["name"] == "gate")
    user = f"{values['agent']['uid']}:{values['agent']['gid']}"
    said = {variable["name"]: variable.get("value") for variable in gate["env"]}
    expect(said["AGENT_USER"] == user, f"gate: expects the agent as {said['AGENT_USER']}, which is {user}")
    expect(said["LEASE_SECONDS"] == str(values["gate"]["leaseSeconds"]), "gate: another lease")
    expect(said["CSI"] == str(values["csi"]["enabled"]).lower(), "gate: csi.enabled is lost")
    expect(said.get("KUBELET_DIR", "") == values["csi"]["kubeletDir"], "gate: csi.kubeletDir is lost")
    readers = [container["name"] for container in pod["initContainers"] + pod["containers"]
               if any(mount["name"] == "hub-token" for mount in container["volumeMounts"])]
    expect(readers == (["agent"] if values["hub"]["tokenSecret"] else []), f"the Hub token is mounted in {readers}")
    if said["CONTAINERD_MIRROR"] == "true":
        extra = values["agent"]["extraVolumeMounts"]
        expect(all(mount in gate["volumeMounts"] for mount in extra), "gate: cannot copy the registries' authorities")


def runs_chunkd(document):
    """False for hooks, and for the mirror service's endpoints, which only sleep."""
    return "helm.sh/hook" not in document["metadata"].get("annotations", {}) and not document["metadata"]["name"].endswith("-endpoint")


def check_scrapes(documents, monitor):
    """The ServiceMonitor reaches the agents, the issuer and the indexer, each through exactly one Service."""
    ports = {endpoint["port"] for endpoint in monitor["endpoints"]}
    selectors = [service["spec"]["selector"] for service in documents if service["kind"] == "Service"
                 and monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
                 for port in service["spec"]["ports"] if port["name"] in ports and port["targetPort"] == "metrics"]
    for document in documents:
        if document["kind"] in ("DaemonSet", "Deployment") and runs_chunkd(document):
            labels = document["spec"]["template"]["metadata"]["labels"]
            count = sum(selector.items() <= labels.items() for selector in selectors)
            expect(count == 1, f"{document['metadata']['name']} is scraped {count} times")


def rendered(values_file, rendered_file):
    over = yaml.safe_load(pathlib.Path(values_file).read_text()) or {}
    values = values_with(over)
    expect(schema_errors(values) == [], f"the schema refuses the values: {schema_errors(values)}")
    documents = [value for value in yaml.load_all(pathlib.Path(rendered_file).read_text(), yaml.CSafeLoader) if value]
    kinds = [document["kind"] for document in documents]
    expect("DaemonSet" in kinds and "Service" in kinds, f"only {kinds}")
    names = [(document["kind"], document["metadata"]["name"]) for document in documents]
    expect(len(names) == len(set(names)), f"two objects of one name: {names}")
    for document in documents:
        kind, labels = document["kind"], document["metadata"]["labels"]
        for label, value in values["commonLabels"].items():
            expect(labels.get(label) == value, f"{kind}: lacks the common label {label}")
        if kind == "ServiceMonitor":
            check_scrapes(documents, document["spec"])
        if kind in CUSTOM:
            expect(CUSTOM[kind] <= set(document["spec"]), f"{kind}: lacks {CUSTOM[kind] - set(document['spec'])}")
            continue
        # Rendering for Kubernetes 1.29 leaves the admission policy and the Jobs' success policy out.
        for version in VERSIONS[1:] if kind.startswith("ValidatingAdmissionPolicy") else VERSIONS:
            known = document
            if kind == "Job" and version == VERSIONS[0]:
                known = {**document, "spec": {key: value for key, value in document["spec"].items() if key != "successPolicy"}}
            problems.extend(f"{kind}, Kubernetes {version}: {violation}" for violation in violations(known, version))
        if kind == "DaemonSet" and runs_chunkd(document):
            check_pod(document["spec"]["template"]["spec"], values)
        if kind == "ConfigMap" and "config.yaml" in document.get("data", {}):
            made = yaml.safe_load(document["data"]["config.yaml"])
            expect(merged(made, over.get("chunkd", {})) == made, "a key of the agent's configuration is lost")
            (pathlib.Path(rendered_file).parent / "config.yaml").write_text(document["data"]["config.yaml"])
            serves = made.get("snapshotter", {}).get("enabled", False)
            expect(serves or not values["containerd"]["defaultSnapshotter"], "containerd is told of a socket that nothing serves")
    expect(("CSIDriver" in kinds) == values["csi"]["enabled"], "a CSIDriver without its driver, or the reverse")
    if not over:
        # What a security team sees first: no CA key in the chart or in a pod, no control plane, containerd left alone.
        expect(not any(document.get("data") for document in documents if document["kind"] == "Secret"), "a Secret has data")
        pods = [document["spec"]["template"]["spec"] for document in documents if "template" in document.get("spec", {})]
        expect(not any("secret" in volume for pod in pods for volume in pod.get("volumes", [])), "a pod mounts a Secret")
        agents = next(pod for pod in pods if "initContainers" in pod)
        expect(not any(runs_on(pod, NODES["a tainted control plane"]) for pod in pods), "pods run on the control plane")
        said = {variable["name"]: variable.get("value") for variable in agents["initContainers"][0]["env"]}
        consents = ["CONTAINERD_DEFAULT", "CONTAINERD_MIRROR", "CSI"]
        expect(all(said[name] == "false" for name in consents), "the defaults go too far")


def leaves(value, path):
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from leaves(inner, path + [key])
    else:
        yield path


def sources():
    templates = "".join(path.read_text() for path in sorted((chart / "templates").iterdir()))
    for path in leaves(values_with({}), []):
        used = any(re.search(r"\.Values\." + r"\.".join(path[:end]) + r"(?![A-Za-z.])", templates)
                   for end in range(1, len(path) + 1))
        expect(used, f"value {'.'.join(path)} is not used")
    for name, over in {
        "an unknown value": {"imag": {}}, "an unknown setting": {"chunkd": {"quota": {"highWatr": "1GiB"}}},
        "a list for a size": {"chunkd": {"quota": {"highWater": ["50GiB"]}}}, "a short lease": {"gate": {"leaseSeconds": 5}},
        "a top directory": {"gate": {"hostDir": "/opt"}}, "root": {"agent": {"uid": 0}},
        "a relative kubelet directory": {"csi": {"kubeletDir": "kubelet"}},
        "a wait beyond the kubelet's timeout": {"csi": {"progressSeconds": 120}},
        "a taint of Kubernetes itself": {"controller": {"startupTaints": ["node.kubernetes.io/not-ready"]}},
        "a taint with its effect": {"controller": {"startupTaints": ["example.com/a:NoSchedule"]}},
        "a mode there is not": {"certificates": {"mode": "magic"}},
    }.items():
        expect(schema_errors(values_with(over)), f"the schema takes {name}")
    for version in VERSIONS:
        for pod in ({"containers": [{"name": "a", "imag": "b"}]}, {"containers": [{"name": 1}]}):
            expect(violations({"apiVersion": "v1", "kind": "Pod", "spec": pod}, version), f"Kubernetes {version} takes {pod}")
    operations = (root / "docs/operate/alerts.md").read_text()
    table = (root / "docs/reference/metrics.md").read_text()
    known = set(re.findall(r"^\| `([a-z_]+)`", table, re.M))
    expect(len(known) > 40, "the table of metrics was not understood")
    alerts = (chart / "files/alerts.yaml").read_text()
    dashboard = (chart / "files/dashboard.json").read_text()
    json.loads(dashboard)
    for file, text in (("alerts.yaml", alerts), ("dashboard.json", dashboard)):
        found = set(re.findall(r"\b((?:chunkd|process)_[a-z_]+)\b", text))
        expect(len(found) > 15, f"{file}: metrics were not found")
        for metric in sorted(found):
            expect(metric in known or metric.removesuffix("_bucket") in known, f"{file}: no metric {metric}")
    tests = (chart / "files/alerts.test.yaml").read_text()
    rules = [rule for group in yaml.safe_load(alerts)["groups"] for rule in group["rules"]]
    for rule in rules:
        expect(f'"{rule["alert"]}"' in tests, f"{rule['alert']} has no test")
        expect(f"| `{rule['alert']}` |" in operations, f"{rule['alert']} has no runbook in docs/operate/alerts.md")
    for name in re.findall(r"^\| `(Chunkd[A-Za-z]+)` \|", operations, re.M):
        expect(name in {rule["alert"] for rule in rules}, f"docs/operate/alerts.md: there is no alert {name}")


if sys.argv[1] == "rendered":
    for values_file, rendered_file in zip(sys.argv[2::2], sys.argv[3::2], strict=True):
        earlier = len(problems)
        rendered(values_file, rendered_file)
        problems[earlier:] = [f"{pathlib.Path(values_file).stem}: {problem}" for problem in problems[earlier:]]
else:
    sources()
for problem in problems:
    print(f"check-chart: {problem}", file=sys.stderr)
sys.exit(1 if problems else 0)
