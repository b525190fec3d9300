"""Checks what depends on whether Helm sees the cluster, and on its version. scripts/check-chart runs it."""

from typing import Any

from helm import CHART, NODES, APIServer, Objects, api_server, expect, hook_events, pods_on, render, runs_on, template

EVENTS = {"pre-upgrade", "pre-rollback", "post-upgrade", "post-rollback", "pre-delete", "test"}
ISSUER = ("Deployment", "chunkd-issuer")
WITH_HOOKS = ("--set", "hooks.enabled=true")


def events(objects: Objects) -> set[str]:
    return {event for item in objects.values() for event in hook_events(item)}


def leave_variables(objects: Objects) -> dict[str, Any]:
    (container,) = objects["Job", "chunkd-leave"]["spec"]["template"]["spec"]["containers"]
    return {variable["name"]: variable["value"] for variable in container["env"]}


def check_hooks(server: str) -> None:
    objects = render(None, CHART, "--set", "containerd.defaultSnapshotter=true")
    expect(not events(objects), f"kubectl would create the hooks {events(objects)}")
    expect(not {kind for kind, _ in objects} & {"Job", "Pod"}, "kubectl cannot apply a Job or a Pod again")

    APIServer.nodes = []
    objects = render(server, CHART)
    expect(events(objects) == EVENTS, f"Helm gets only the hooks {events(objects)} in a cluster without nodes")
    expect(leave_variables(objects)["ONLY_HELM_RELEASE"] == "true", "`helm template --dry-run=server` runs the uninstaller")
    expect(not events(render(server, CHART, "--set", "hooks.enabled=false")), "hooks.enabled=false is ignored")

    objects = render(None, CHART, *WITH_HOOKS)
    expect(events(objects) == EVENTS, "hooks.enabled=true is ignored")
    for name, node in NODES.items():
        expect(pods_on(objects, node, hooks=True) == pods_on(objects, node), f"{name} has an agent and does not pull first, or the reverse")
    agents = {name for (kind, name), item in objects.items() if kind == "DaemonSet" and not hook_events(item)}
    removal = render(None, CHART, *WITH_HOOKS, "--show-only", "templates/pre-delete.yaml")
    expect(events(removal) == {"pre-delete"} and ("ServiceAccount", "chunkd-leave") in removal, "pre-delete.yaml is not the uninstaller")
    variables = leave_variables(removal)
    expect(set(variables["DAEMONSET"].split()) == agents, f"the uninstaller does not cover all of {agents}")
    expect(variables["ONLY_HELM_RELEASE"] == "false", "the uninstaller refuses a rendered installation")


def check_placement(server: str) -> None:
    def agents(objects: Objects, names: list[str]) -> list[int]:
        return [pods_on(objects, NODES[name]) for name in names]

    names = ["a worker", "a tainted worker", "a schedulable control plane", "a tainted control plane"]
    terms = "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms"
    for values, wanted in {
        "hostNetwork=false": [1, 1, 1, 0],
        "tolerations=[]": [1, 0, 1, 0],
        'tolerations=[{"operator":"Exists"}]': [1, 1, 1, 1],
        'nodeSelector={"pool":"gpu"}': [0, 1, 0, 0],
        terms + '=[{"matchExpressions":[{"key":"pool","operator":"In","values":["gpu"]}]}]': [0, 1, 0, 0],
    }.items():
        found = agents(render(None, CHART, "--set-json", values), names)
        expect(found == wanted, f"rendered with {values}, {names} get {found} agents, not {wanted}")
        for cluster in ([0, 1, 2], [0, 1, 3]):
            present = [names[index] for index in cluster]
            APIServer.nodes = [NODES[name] for name in present]
            found = agents(render(server, CHART, "--set-json", values), present)
            expect(found == [wanted[index] for index in cluster], f"installed with {values}, {present} get {found} agents")


def check_empty_pool() -> None:
    """With a mistyped label, or a pool that has lost its nodes, the release can still be uninstalled."""
    job = render(None, CHART, *WITH_HOOKS, "--set=nodeSelector.pool=none")["Job", "chunkd-leave"]
    expect(runs_on(job["spec"]["template"]["spec"], NODES["a worker"]), "the uninstaller needs a node of the pool")


def check_oldest_kubernetes() -> None:
    """The issuer refuses every token of Kubernetes 1.29."""
    for options in [(), ("--set", "containerd.defaultSnapshotter=true")]:
        objects = render(None, CHART, *options, version="1.29.5-eks-1")
        configuration = objects["ConfigMap", "chunkd"]["data"]["config.yaml"]
        expect(ISSUER not in objects and "issuer" not in configuration, f"{options}: an issuer on 1.29")
    refusal = template(None, CHART, "--set", "certificates.mode=issuer", version="1.29.5").stderr
    expect("needs Kubernetes 1.30" in refusal, "certificates.mode=issuer is accepted on 1.29")
    expect(ISSUER in render(None, CHART, version="1.30.0-gke.1"), "no issuer on 1.30")


def main() -> None:
    with api_server() as server:
        check_hooks(server)
        check_placement(server)
    check_empty_pool()
    check_oldest_kubernetes()


if __name__ == "__main__":
    main()
