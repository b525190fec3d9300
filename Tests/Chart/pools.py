"""Checks which agent each node gets with mirrorOnly, mirror.nodes and retain, and what the notes say. scripts/check-chart runs it."""

import json
import subprocess
from typing import Any

import yaml
from helm import CHART, ROLE, APIServer, Objects, api_server, expect, hook_events, node, pods_on, render, runs_on, template
from schemas import violations

HOOKS = "--set=hooks.enabled=true"


def variables(item: Any, name: str) -> dict[str, str]:
    container = next(each for each in item["spec"]["template"]["spec"]["containers"] if each["name"] == name)
    return {variable["name"]: variable.get("value") for variable in container["env"]}


def agents(objects: Objects, target: Any) -> list[str]:
    """For each agent on the node: `mirror`, its retention budget, or `lazy`."""
    found = []
    for (kind, _), item in objects.items():
        if kind != "DaemonSet" or hook_events(item) or not runs_on(pod := item["spec"]["template"]["spec"], target):
            continue
        source = next(volume["configMap"] for volume in pod["volumes"] if volume["name"] == "config")
        key = source["items"][0]["key"] if "items" in source else "config.yaml"
        settings = yaml.safe_load(objects["ConfigMap", source["name"]]["data"][key])
        is_mirror = settings.get("mirror", {}).get("only", False)
        expect(is_mirror == (pod["containers"][0]["name"] == "relay"), "a pod has the other mode's configuration")
        expect(not is_mirror or not {"snapshotter", "credentials"} & settings.keys(), "a mirror has a lazy node's settings")
        expect(not is_mirror or "retain" not in settings["cluster"], "a mirror is a holder")
        expect(not is_mirror or settings["controlSocket"] == "/run/chunkd/agent/control.sock", "the socket is in an open directory")
        found.append(variables(item, "agent").get("CHUNKD_CLUSTER_RETAIN", "mirror" if is_mirror else "lazy"))
    return found


def check_private_images() -> None:
    """Every lazy agent trusts the holders if the values say so, and only holders get their credentials."""
    pools = "--set=retain.size=1GiB,retain.nodes.label=pool,retain.nodes.values={a},mirror.nodes.label=os,mirror.nodes.values={b}"
    for is_trusted in False, True:
        files = render(None, CHART, pools, *["--set=retain.trustHolders=true"] * is_trusted)["ConfigMap", "chunkd"]["data"]
        found = [yaml.safe_load(files[name])["cluster"].get("trustHolders", False) for name in ("config.yaml", "mirror.yaml")]
        expect(found == [is_trusted, False], f"cluster.trustHolders is {found}")
    objects = render(None, CHART, pools, "--set=retain.pullSecret=logins-of-holders,retain.hubTokenSecret=token-of-holders")
    for text in "logins-of-holders", "token-of-holders", "CHUNKD_DOCKER_CONFIG", "HF_TOKEN_PATH":
        users = [name for (_, name), item in objects.items() if text in str(item)]
        expect(users == ["chunkd-retain"], f"{text} is in {users}")


def check_holder_role() -> None:
    """Exactly the agents with a budget get it."""
    modes = {"issuer": "", "generated": "", "certManager": ",certificates.certManager.issuer.name=ca"}
    for selection in "", ",retain.nodes.label=pool,retain.nodes.values={a}":
        for mode, needed in modes.items():
            objects = render(None, CHART, HOOKS, "--set=mirror.nodes.label=os,mirror.nodes.values={b}",
                             f"--set=retain.size=1GiB{selection},certificates.mode={mode}{needed}")
            issuer = yaml.safe_load(objects["ConfigMap", "chunkd"]["data"].get("issuer.yaml", "issuer: {}"))["issuer"]
            for (kind, name), item in objects.items():
                if kind == "DaemonSet" and not hook_events(item):
                    has_role = {"issuer": name in issuer.get("holderDaemonSets", "").split(","),
                                "generated": "'value': 'holder'" in str(item), "certManager": "holder.chunkd.invalid" in str(item)}[mode]
                    expect(has_role == ("CHUNKD_CLUSTER_RETAIN" in variables(item, "agent")), f"{name} has the wrong role with {mode}")
            expect(any(name.startswith("chunkd-holders-") for _, name in objects), "a kubelet can make its node a holder")


def notes(*options: str) -> str:
    command = ["helm", "install", "chunkd", str(CHART), "--dry-run=client", "--set=containerd.defaultSnapshotter=true", *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=True).stdout.partition("\nNOTES:\n")[2]


def check_modes() -> None:
    """A new installation must have a use. The mirror can be combined with volumes, with containerd on overlayfs."""
    refusal = template(None, CHART, is_new=True).stderr
    expect("containerd.defaultSnapshotter=true" in refusal and "mirrorOnly=true" in refusal, f"without a mode: {refusal}")
    mirror = "chunkd.mirror.enabled=true,chunkd.mirror.registries=docker.io"
    for values in "mirrorOnly=true", "mirror.nodes.label=os,mirror.nodes.values={a}", "csi.enabled=true", "hub.service=true", mirror:
        expect(template(None, CHART, "--set", values, is_new=True).returncode == 0, f"{values} is refused")
    cases = {"csi.enabled=true": ["true", "false", "true"], "containerd.defaultSnapshotter=true": ["false", "true", "false"]}
    for values, wanted in cases.items():
        item = render(None, CHART, f"--set={mirror},{values}")["DaemonSet", "chunkd"]
        found = [variables(item, "gate")[name] for name in ("CONTAINERD_MIRROR", "CONTAINERD_DEFAULT", "CSI")]
        expect(found == wanted and item["spec"]["template"]["spec"]["hostNetwork"], f"the mirror with {values} gives {found}")


def check_mirror_service() -> None:
    """Every agent serves its own node's pods, and only for named registries."""
    named = "mirror.service=true,chunkd.mirror.serviceRegistries={docker.io}"
    lazy = "containerd.defaultSnapshotter=true"
    for mode in lazy, "mirrorOnly=true", lazy + ",mirror.nodes.label=os,mirror.nodes.values={a}":
        objects = render(None, CHART, f"--set={named},{mode}")
        service = objects["Service", "chunkd-mirror"]["spec"]
        expect(service["internalTrafficPolicy"] == "Local" and service["publishNotReadyAddresses"], f"the Service is {service}")
        for item in (item for (kind, name), item in objects.items() if kind == "DaemonSet" and name in ("chunkd", "chunkd-mirror")):
            pod = item["spec"]["template"]
            containers = {container["name"]: container for container in pod["spec"]["containers"]}
            ports = {port["name"]: str(port["containerPort"]) for port in containers["agent"]["ports"]}
            expect(service["selector"].items() <= pod["metadata"]["labels"].items(), f"with {mode}, the Service misses a pool")
            target = str(service["ports"][0]["targetPort"])
            expect(target == ports["mirror"] == variables(item, "agent")["MIRROR_LISTEN_PORT"], f"the ports are {ports}")
            expect("gate" not in containers or "HUB_NODE_IP" in variables(item, "gate"), "the node's pods are not listed")
    expect(("Service", "chunkd-mirror") not in render(None, CHART, f"--set={lazy}"), "the Service exists by default")
    for values, reason in {
        f"{lazy},mirror.service=true": "needs the registries",
        f"{lazy},mirror.service=true,chunkd.mirror.serviceRegistries=*": "mirror.serviceRegistries: expected a registry",
        f"{named},csi.enabled=true": "needs the mirror",
    }.items():
        expect(reason in template(None, CHART, "--set", values).stderr, f"{values} is not refused with: {reason}")


def check_mirror_endpoints() -> None:
    """Nodes without an agent are endpoints of the mirror service too, unless any user could listen on its port there."""
    values = "--set=containerd.defaultSnapshotter=true,mirror.service=true,chunkd.mirror.serviceRegistries={docker.io},nodeSelector.a=b"
    objects = render(None, CHART, values)
    pod = objects["DaemonSet", "chunkd-endpoint"]["spec"]["template"]
    labels, spec = pod["metadata"]["labels"].items(), pod["spec"]
    selecting = [name for (kind, name), item in objects.items() if kind == "Service" and item["spec"]["selector"].items() <= labels]
    expect(selecting == ["chunkd-mirror"], f"the endpoints belong to {selecting}")
    expect("a" not in spec["nodeSelector"] and spec["tolerations"] == [{"operator": "Exists"}], "some nodes have no endpoint")
    expect(spec["hostNetwork"] and "ports" not in spec["containers"][0], "an endpoint competes with its node's agent")
    context = spec["containers"][0]["securityContext"]
    expect(context["runAsNonRoot"] and context["capabilities"] == {"drop": ["ALL"]} and "volumes" not in spec, "an endpoint has rights")
    objects = render(None, CHART, values + ",chunkd.mirror.serviceListen=:5000")
    expect(("DaemonSet", "chunkd-endpoint") not in objects, "passwords go to an open port")
    service, agents = objects["Service", "chunkd-mirror"]["spec"], objects["DaemonSet", "chunkd"]["spec"]["selector"]["matchLabels"]
    expect(service["selector"] == agents and service["ports"][0]["targetPort"] == "mirror", f"the Service is {service}")


def check_service_ports() -> None:
    """On the host's network, a Service leads to a port that is privileged, or that the node's watchdog reserves."""
    mirror = "mirror.service=true,chunkd.mirror.serviceRegistries={docker.io}"
    lazy, own = "containerd.defaultSnapshotter=true", "chunkd.mirror.serviceListen=:5000"
    for values, wanted in {
        f"{lazy},{mirror},hub.service=true": {"chunkd": {"mirror": 477, "hub": 475}},
        f"{lazy},{mirror},{own},mirror.nodes.label=os,mirror.nodes.values={{a}}":
            {"chunkd": {"mirror": 5000}, "chunkd-mirror": {"mirror": 477}},
        f"mirrorOnly=true,{mirror}": {"chunkd": {"mirror": 477}},
        f"mirrorOnly=true,{mirror},chunkd.mirror.serviceListen=:500": {"chunkd": {"mirror": 500}},
        f"mirrorOnly=true,{mirror},{own},mirror.acceptOpenPort=true": {"chunkd": {"mirror": 5000}},
        "hub.service=true": {"chunkd": {"hub": 4715}},
        "hub.service=true,hostNetwork=true,chunkd.hub.listen=:5000": {"chunkd": {"hub": 475}},
    }.items():
        objects = render(None, CHART, f"--set={values}")
        for name, ports in wanted.items():
            item = objects["DaemonSet", name]
            containers = {container["name"]: container for container in item["spec"]["template"]["spec"]["containers"]}
            found = {port["name"]: port["containerPort"] for port in containers["agent"]["ports"]}
            expect(ports.items() <= found.items(), f"with {values}, {name} has the ports {found}")
            agent, binder = variables(item, "agent"), variables(item, "gate" if "gate" in containers else "relay")
            shared = ["PORTS_SOCKET", *(f"{service.upper()}_LISTEN_PORT" for service in ports)]
            expect(all(agent[key] == binder[key] for key in shared), f"with {values}, no container binds the ports of {name}")
            for service in ports:
                expect(objects["Service", f"chunkd-{service}"]["spec"]["ports"][0]["port"] == 80, "a Service has another address")
    refusal = template(None, CHART, f"--set=mirrorOnly=true,{mirror},mirror.port=477").stderr
    expect("which mirror.service needs" in refusal, "the mirror and its service may have one port")


def check_notes() -> None:
    text = notes("--set=retain.size=1Gi,retain.nodes.label=pool")
    expect(text.startswith("chunkd ") and "not use chunkd" not in text, "the notes overlook the snapshotter")
    expect("retain.nodes.values is empty" in text, "the notes do not say that every node is a holder")
    expect("on every node." in text, "the notes take the default selector for a pool")
    with api_server() as server:
        for label, is_empty in [("a", False), ("b", True)]:
            APIServer.nodes = [node({"pool": label})]
            text = notes("--set=nodeSelector.pool=a", "--dry-run=server", "--kube-apiserver", server, "--disable-openapi-validation")
            expect("on the nodes with pool=a." in text, "the notes overlook nodeSelector")
            expect(("No node has the labels" in text) == is_empty, f"the notes are wrong about a node with pool={label}")
    APIServer.nodes = []


def check_both_pools() -> None:
    """A node that both select retains nothing, which the notes and its pod report."""
    pools = "--set=retain.size=1Gi,retain.nodes.label=pool,retain.nodes.values={a,b},mirror.nodes.values={b,c},mirror.nodes.label="
    expect("retain.nodes select pool=b." in notes(pools + "pool"), "the notes overlook a value of both pools")
    expect("retain.nodes select" not in notes(pools + "os"), "the notes warn of pools that may be disjoint")
    with api_server() as server:
        for labels, is_in_both in [({"pool": "a", "os": "c"}, True), ({"pool": "a"}, False), ({"os": "c"}, False)]:
            APIServer.nodes = [node(labels)]
            text = notes(pools + "os", "--dry-run=server", "--kube-apiserver", server, "--disable-openapi-validation")
            expect(("retain.nodes select node." in text) == is_in_both, f"the notes are wrong about {labels}")
    APIServer.nodes = []
    objects = render(None, CHART, pools + "os", "--set=terminationGracePeriodSeconds=90")
    found = variables(objects["DaemonSet", "chunkd-mirror"], "labels")
    expect((found["HOLDER_LABEL"], found["HOLDER_VALUES"]) == ("pool", "a,b"), "a mirror does not learn of the holders' pool")
    expect("HOLDER_LABEL" not in variables(objects["DaemonSet", "chunkd-retain"], "labels"), "a holder reports itself")
    expect(variables(objects["DaemonSet", "chunkd"], "agent")["GRACE_SECONDS"] == "90", "the agent does not learn its grace period")


def check_label_without_values() -> None:
    """It is accepted only where no node gets the installer, or where the release has it already."""
    label = "--set=mirror.nodes.label=pool"
    expect("mirror.nodes.values" in template(None, CHART, label).stderr, "locked-down nodes get the installer")
    mirrors = render(None, CHART, label, "--set=mirrorOnly=true")
    expect(agents(mirrors, node({})) == ["mirror"], "mirrorOnly does not ignore mirror.nodes")
    with api_server() as server:
        APIServer.daemon_set = mirrors["DaemonSet", "chunkd"]
        expect("mirror.nodes.values" in template(server, CHART, label).stderr, "an upgrade gives locked-down nodes the installer")
        APIServer.daemon_set = render(None, CHART, label, "--set=mirror.nodes.values={a}")["DaemonSet", "chunkd"]
        expect(agents(render(server, CHART, label), node({"pool": "a"})) == ["lazy"], "a pool cannot return to the snapshotter")


def mirror_pod(objects: Objects, name: str = "chunkd") -> tuple[set[str], dict[str, list[str]]]:
    """The node's directories that it mounts, and its containers' commands."""
    pod = objects["DaemonSet", name]["spec"]["template"]["spec"]
    return ({volume["hostPath"]["path"] for volume in pod["volumes"] if "hostPath" in volume},
            {container["name"]: container["command"] for container in pod["containers"]})


def check_platform_directories() -> None:
    def running(kubelet: str, runtime: str) -> Any:
        return node({}) | {"status": {"nodeInfo": {"kubeletVersion": kubelet, "containerRuntimeVersion": runtime}}}

    def rancher(name: str) -> set[str]:
        return {f"/var/lib/rancher/{name}/agent/containerd", f"/var/lib/rancher/{name}/agent/etc/containerd/certs.d"}

    k3s, rke2 = (running(f"v1.34.1+{suffix}", "containerd://2.1.4-k3s2") for suffix in ("k3s1", "rke2r1"))
    external = running("v1.34.1+k3s1", "containerd://2.1.4")
    standard, everywhere = {"/etc", "/etc/containerd/certs.d", "/var/lib/containerd"}, "mirrorOnly=true"
    with api_server() as server:
        for nodes, values, name, wanted in [
            ([k3s, running("v1.34.1", "")], everywhere, "chunkd", rancher("k3s")),
            ([rke2], "mirror.nodes.label=pool,mirror.nodes.values={a}", "chunkd-mirror", rancher("rke2")),
            ([k3s], f"{everywhere},mirror.hostsDir=", "chunkd", {"/var/lib/rancher/k3s/agent/containerd"}),
            ([k3s], f"{everywhere},mirror.containerdRoot=/data/root", "chunkd", {"/etc", "/etc/containerd/certs.d", "/data/root"}),
            ([external, k3s], everywhere, "chunkd", standard),
            ([external], everywhere, "chunkd", standard),
        ]:
            APIServer.nodes = nodes
            paths, commands = mirror_pod(render(server, CHART, "--set", values), name)
            expect(paths == wanted, f"with {values} on {nodes}, the pod mounts {paths}")
        APIServer.nodes = []
    expect("--certs-dir=/etc/containerd/certs.d" in commands["later-hosts"], "containerd's configuration is not checked")
    expect("--accept-open-port" not in commands["relay"], "an open port is accepted by default")
    _, commands = mirror_pod(render(None, CHART, f"--set={everywhere},mirror.acceptOpenPort=true"))
    expect("--accept-open-port" in commands["relay"], "mirror.acceptOpenPort is lost")


def check_helm_test() -> None:
    """The test may create pods only where it pulls, and that pod has no more rights than the host's network."""
    for values, use in {"mirrorOnly=false": "nothing", "csi.enabled=true": "some", "containerd.defaultSnapshotter=true": "all"}.items():
        objects = render(None, CHART, HOOKS, "--set", values)
        said = variables({"spec": {"template": objects["Pod", "chunkd-test"]}}, "test")
        verbs = [rule["verbs"] for rule in objects["Role", "chunkd-test"]["rules"] if "resourceNames" not in rule]
        expect((said["USE"], verbs) == (use, [["list", "create"] if use == "all" else ["list"]]), f"helm test with {values}")
    pod = json.loads(said["PULL_POD"])
    expect(not (wrong := violations(pod, "1.29")), f"the test's second pod: {wrong}")
    spec = pod["spec"]
    expect(not spec["automountServiceAccountToken"] and all("emptyDir" in volume for volume in spec["volumes"]), "it has access")
    contexts = [container["securityContext"] for container in spec["initContainers"] + spec["containers"]]
    expect(all(context["runAsNonRoot"] and context["capabilities"] == {"drop": ["ALL"]} for context in contexts), "it has rights")


def main() -> None:
    check_helm_test()
    check_platform_directories()
    check_modes()
    check_mirror_service()
    check_mirror_endpoints()
    check_service_ports()
    check_notes()
    check_both_pools()
    check_label_without_values()
    check_holder_role()
    check_private_images()
    objects = render(None, CHART, HOOKS, "--values", str(CHART / "ci/pools.yaml"))
    for labels, wanted in [({}, "lazy"), ({"os": "talos"}, "mirror"), ({"pool": "system"}, "50GiB"),
                           ({"os": "talos", "pool": "system"}, "mirror")]:
        for target in node(labels), node(labels, "nvidia.com/gpu"), node({**labels, ROLE: ""}):
            expect(agents(objects, target) == [wanted], f"{target} gets {agents(objects, target)}")
            expect(pods_on(objects, target, hooks=True) == 1, f"{target} does not pull before an upgrade")
        expect(runs_on(objects["Pod", "chunkd-test"]["spec"], node(labels)) == (wanted != "mirror"), f"helm test on {labels}")
    expect(variables(objects["Job", "chunkd-pulled"], "hook")["MIRROR_NODES"] == "os in (bottlerocket,talos)", "other nodes leave")
    expect("chunkd-retain" in variables(objects["Job", "chunkd-leave"], "hook")["DAEMONSET"], "an uninstall skips the holders")

    for value, access in (("defaultSnapshotter=true", "true"), ("defaultSnapshotter=false", "false")):
        hook = variables(render(None, CHART, HOOKS, f"--set=containerd.{value}")["Job", "chunkd-pulled"], "hook")
        expect(hook["REGISTRY_ACCESS"] == access, f"with {value}, the hook misjudges whether nodes must complete their images")

    objects = render(None, CHART, HOOKS, "--set=mirrorOnly=true")
    expect(agents(objects, node({})) == ["mirror"], "mirrorOnly is ignored")
    lists = {variables(objects["DaemonSet", "chunkd"], name)["CONTAINERD_IMAGES"] for name in ("agent", "labels")}
    expect(lists == {"/run/labels/images"}, "the agent does not learn of the node's images")
    expect("chunkd-retain" in variables(objects["Job", "chunkd-pulled"], "hook")["AGENTS"], "former holders do not leave")
    expect(agents(render(None, CHART, "--set=retain.size=1GiB"), node({})) == ["1GiB"], "retain.size alone is ignored")
    expect(("Deployment", "chunkd-indexer") in render(None, CHART, "--set=retain.size=1GiB"), "holders get no indexes")
    for wrong, message in {
        "mirrorOnly=true,containerd.defaultSnapshotter=true": "containerd.defaultSnapshotter",
        "mirrorOnly=true,retain.size=1GiB": "retain.size",
        "mirrorOnly=true,mirror.port=4712": "port",
        "mirror.nodes.values={a}": "mirror.nodes.label",
    }.items():
        expect(message in template(None, CHART, "--set", wrong).stderr, f"{wrong} is not refused")


if __name__ == "__main__":
    main()
