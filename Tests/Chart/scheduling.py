"""Checks where the chart's pods run, and what lets them start and stop. scripts/check-chart runs it."""

import pathlib
import shutil
import tempfile
from typing import Any

import yaml
from helm import CHART, NODES, APIServer, Objects, api_server, expect, node, render, runs_on

TAINT = "startup-taint.cluster-autoscaler.kubernetes.io/chunkd"
ARM = node({"kubernetes.io/arch": "arm64"})
EVERYTHING = ("--set", "containerd.defaultSnapshotter=true,hooks.enabled=true")
SERVICES = {"chunkd-controller", "chunkd-indexer", "chunkd-issuer"}


def pods(objects: Objects) -> dict[str, Any]:
    """The specs of all pods except those for the control plane."""
    templates = {name: item if kind == "Pod" else item.get("spec", {}).get("template") for (kind, name), item in objects.items()
                 if kind in ("DaemonSet", "Deployment", "Job", "Pod")}  # fmt: skip
    return {name: template["spec"] for name, template in templates.items() if "control-plane" not in name}


def running_on(objects: Objects, target: Any) -> set[str]:
    return {name for name, pod in pods(objects).items() if runs_on(pod, target)}


def check_startup_taints() -> None:
    own = ",".join(f"{section}.tolerations=[]" for section in ("controller", "indexer", "certificates.issuer"))
    for values in ("hostNetwork=false", 'tolerations=[{"key":"other","operator":"Exists"}]', own):
        objects = render(None, CHART, *EVERYTHING, "--set-json", values, "--set", "controller.startupTaints={example.com/wait}")
        expect(len(pods(objects)) == 9, f"unexpected pods: {list(pods(objects))}")
        for key in (TAINT, "example.com/wait"):
            missing = pods(objects).keys() - running_on(objects, node({}, key))
            expect(not missing, f"with {values}, {missing} cannot start while all nodes have {key}")
        # An autoscaler does not evict a pod that tolerates its taint.
        for key in ("karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler", "node.kubernetes.io/unschedulable"):
            expect(not SERVICES & running_on(objects, node({}, key)), f"with {values}, a service tolerates {key}")
    writers = [name for (_, name), item in objects.items() for rule in item.get("rules", [])
               if "nodes" in rule["resources"] and set(rule["verbs"]) - {"get", "list", "watch"}]  # fmt: skip
    expect(writers == ["chunkd-controller-chunkd"], f"{writers} may change Nodes")
    policy = "ValidatingAdmissionPolicy", writers[0]
    expect(objects[policy]["spec"]["failurePolicy"] == "Ignore", "an error of the policy would keep nodes tainted")
    expect(policy not in render(None, CHART, version="1.29.0"), "Kubernetes 1.29 gets a policy, which it does not know")
    objects = render(None, CHART, "--set", "controller.admissionPolicy=false")
    expect(not any(kind.startswith(policy[0]) for kind, _ in objects), "controller.admissionPolicy=false is ignored")
    role = "ClusterRole", "chunkd-controller-chunkd-events"
    for options, is_on in ((("--set", "controller.podEvents=false"), False), ((), True)):
        objects = render(None, CHART, *options)
        has_variable = "POD_EVENTS" in str(objects["Deployment", "chunkd-controller"])
        expect((role in objects) == has_variable == is_on, f"with {options}, the Events of pods are not {'on' if is_on else 'off'}")
    labels = objects[role]["metadata"]["labels"]
    expect(not {"helm.sh/chart", "app.kubernetes.io/version"} & labels.keys(), "each upgrade needs the right to read all Events")
    objects = render(None, CHART, *EVERYTHING, "--set", "controller.enabled=false")
    expect(not any("controller" in name for _, name in objects), "controller.enabled=false is ignored")


def check_services() -> None:
    objects = render(None, CHART, *EVERYTHING)
    for name in SERVICES:
        annotations = objects["Deployment", name]["spec"]["template"]["metadata"]["annotations"]
        expect(annotations["cluster-autoscaler.kubernetes.io/safe-to-evict"] == "true", f"{name} blocks a scale-down")
        budget = objects.get(("PodDisruptionBudget", name))
        expect(not budget or budget["spec"]["maxUnavailable"] >= objects["Deployment", name]["spec"]["replicas"], f"{name} blocks a drain")
    (scope,) = objects["ResourceQuota", "chunkd-critical"]["spec"]["scopeSelector"]["matchExpressions"]
    admitted = {None, *scope["values"], *(name for kind, name in objects if kind == "PriorityClass")}
    expect({pod.get("priorityClassName") for pod in pods(objects).values()} <= admitted, "GKE would reject a pod")

    values = "indexer.nodeSelector.pool=stable,certificates.issuer.nodeSelector.pool=stable,priorityClassName=mine"
    values += ",chunkd.indexer.cacheSize=50GiB,indexer.podDisruptionBudget.enabled=false,resourceQuota.enabled=false"
    objects = render(None, CHART, *EVERYTHING, "--set", values)
    elsewhere = pods(objects).keys() - running_on(objects, NODES["a worker"])
    expect(elsewhere == {"chunkd-indexer", "chunkd-issuer"}, f"the services' own selectors move {elsewhere}")
    expect({pods(objects)[name]["priorityClassName"] for name in SERVICES} == {"mine"}, "a service keeps a class that may be forbidden")
    expect({"name": "state", "emptyDir": {"sizeLimit": "100Gi"}} in pods(objects)["chunkd-indexer"]["volumes"], "wrong storage limit")
    expect(not {"ResourceQuota", "PriorityClass"} & {kind for kind, _ in objects}, "a quota or a class that nobody asked for")
    expect(("PodDisruptionBudget", "chunkd-indexer") not in objects, "the indexer's budget cannot be turned off")


def check_persistence() -> None:
    claim = ("PersistentVolumeClaim", "chunkd-indexer")
    expect(claim not in render(None, CHART, *EVERYTHING), "a claim that nobody asked for")
    for mode in ("issuer", "generated"):
        objects = render(None, CHART, *EVERYTHING, "--set", f"indexer.persistence.enabled=true,certificates.mode={mode}")
        expect(objects[claim]["spec"]["resources"]["requests"] == {"storage": "8Gi"}, "wrong size of the claim")
        expect("storageClassName" not in objects[claim]["spec"], "the claim does not use the default class")
        pod = pods(objects)["chunkd-indexer"]
        (container,) = pod["containers"]
        volumes = {volume["name"]: volume for volume in pod["volumes"]}
        mounted = {mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]}
        expect(mounted["/var/lib/chunkd"].get("persistentVolumeClaim") == {"claimName": claim[1]}, "the cache is not on the claim")
        is_in_memory = mounted["/etc/chunkd/signer"]["emptyDir"]["medium"] == "Memory"
        key = {"name": "CHUNKD_INDEXER_KEY_FILE", "value": "/etc/chunkd/signer/tls.key"}
        expect(is_in_memory and key in container["env"], "the key outlives the pod")


def check_distrusted_keys() -> None:
    keys = ["sha256:" + digit * 64 for digit in "ab"]
    before = render(None, CHART, *EVERYTHING)
    after = render(None, CHART, *EVERYTHING, "--set", "indexer.distrustedKeys={" + ",".join(keys) + "}")
    changed = {name for name in before if before[name] != after[name]}
    expect(changed == {("ConfigMap", "chunkd"), ("Deployment", "chunkd-indexer")}, f"a distrusted key changes {changed}")
    lines = after["ConfigMap", "chunkd"]["data"]["distrusted-keys"]
    expect(lines == "".join(f"distrust {key}\n" for key in keys), f"wrong lines for chunkgate: {lines}")
    agents = pods(after)["chunkd"]
    for container in (agents["initContainers"][0], agents["containers"][0]):
        mount = {"name": "config", "mountPath": "/run/chunkd-chart", "readOnly": True}
        expect(mount in container["volumeMounts"], f"{container['name']} does not see the distrusted keys")


def check_architectures(server: str) -> None:
    def expect_arm(objects: Objects, is_wanted: bool, when: str) -> None:
        found = running_on(objects, ARM)
        expect(found == (set(pods(objects)) if is_wanted else set()), f"{when}, an arm64 node gets {found}")

    expect_arm(render(None, CHART, *EVERYTHING), False, "by default")
    expect_arm(render(None, CHART, *EVERYTHING, "--set", "image.architectures={amd64,arm64}"), True, "with both architectures")
    expect_arm(render(None, CHART, *EVERYTHING, "--set-json", 'nodeSelector={"kubernetes.io/arch":"arm64"}'), True, "if it is selected")
    with tempfile.TemporaryDirectory() as directory:
        pushed = pathlib.Path(shutil.copytree(CHART, f"{directory}/chunkd"))
        with (pushed / "Chart.yaml").open("a") as file:
            file.write("annotations: {chunkd.dev/architectures: arm64}\n")
        objects = render(None, pushed, *EVERYTHING)
        expect_arm(objects, True, "in a chart pushed for arm64")
        expect(not running_on(objects, NODES["a worker"]), "a chart pushed for arm64 runs on amd64")

    APIServer.nodes = [ARM]
    APIServer.daemon_set = {"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "chunkd", "uid": "1"}}
    for owner, phase, is_wanted in (("1", "Pending", False), ("2", "Running", False), ("1", "Running", True)):
        pod = {"metadata": {"name": "a", "ownerReferences": [{"uid": owner}]}, "spec": {"nodeName": "node"}, "status": {"phase": phase}}
        APIServer.pods = [{"apiVersion": "v1", "kind": "Pod", **pod}]
        objects = render(server, CHART, *EVERYTHING)
        expect_arm(objects, is_wanted, f"in an upgrade with a {phase} pod of DaemonSet {owner} there")
    APIServer.daemon_set["metadata"]["annotations"] = objects["DaemonSet", "chunkd"]["metadata"]["annotations"]
    APIServer.nodes, APIServer.pods = [], []
    expect_arm(render(server, CHART, *EVERYTHING), True, "in an upgrade while its pool is empty")


def check_sick_nodes(server: str) -> None:
    sick = [node({}, f"node.kubernetes.io/{name}") for name in ("disk-pressure", "not-ready", "unreachable")]
    APIServer.nodes = [NODES["a tainted worker"], *sick]
    objects = render(server, CHART, "--set-json", 'tolerations=[{"operator":"Exists"}]')
    older = render(None, CHART, *EVERYTHING, version="1.30.0")
    for name in ("chunkd-pulled", "chunkd-unblock"):
        job, pod = objects["Job", name]["spec"], pods(objects)[name]
        expect(runs_on(pod, NODES["a tainted worker"]), f"{name} ignores the tolerations")
        expect(not any(runs_on(pod, each) for each in sick), f"{name} runs on a sick node")
        expect(job["parallelism"] == 2 and job["successPolicy"]["rules"] == [{"succeededCount": 1}], f"{name} depends on one pod")
        (rule,) = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
        expect(rule["podAffinityTerm"]["labelSelector"]["matchLabels"] == job["template"]["metadata"]["labels"], f"{name} is not spread")
        expect(not {"completions", "successPolicy"} & older["Job", name]["spec"].keys(), f"on Kubernetes 1.30, {name} waits for two pods")
        expect(older["Job", name]["spec"]["parallelism"] == 2, f"on Kubernetes 1.30, {name} depends on one pod")


def check_system_images() -> None:
    patterns = yaml.safe_load(render(None, CHART, *EVERYTHING)["ConfigMap", "chunkd"]["data"]["config.yaml"])["snapshotter"]["unpacked"]

    def is_unpacked(image: str) -> bool:
        return any(image.startswith(pattern[:-1]) if pattern.endswith("*") else image == pattern for pattern in patterns)

    for image in (
        "registry.k8s.io/kube-proxy",
        "602401143452.dkr.ecr.eu-west-1.amazonaws.com/amazon-k8s-cni",
        "013241004608.dkr.ecr.us-gov-west-1.amazonaws.com/eks/kube-proxy",
        "mcr.microsoft.com/oss/v2/kubernetes/pause",
        "mcr.microsoft.com/containernetworking/azure-cns",
        "gke.gcr.io/netd",
        "docker.io/kindest/kindnetd",
        "docker.io/rancher/mirrored-pause",
        "docker.io/rancher/hardened-flannel",
    ):
        expect(is_unpacked(image), f"{image} depends on the agent")
    for image in ("123456789012.dkr.ecr.eu-west-1.amazonaws.com/app", "mcr.microsoft.com/dotnet/aspnet", "docker.io/library/python"):
        expect(not is_unpacked(image), f"{image} does not start lazily")


def main() -> None:
    check_startup_taints()
    check_services()
    check_persistence()
    check_distrusted_keys()
    check_system_images()
    with api_server() as server:
        check_architectures(server)
        check_sick_nodes(server)


if __name__ == "__main__":
    main()
