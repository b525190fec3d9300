"""Compares what the chart accepts with what the agent's parser accepts. scripts/check-chart runs it with the path of chunkctl."""

import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
from typing import Any

import jsonschema
import yaml
from helm import CHART, expect, render, template

Json = dict[str, Any]

# For each form, values on both sides of its syntax and its limits.
VALUES: dict[str, list[Any]] = {
    "quota.highWater": [0, 50, "50", "50GB", "50Gi", "1.5 GiB", "1.5B", "1PiB", "1025TiB"],
    "mirror.quota": [0, "64Mi", "67108863B", "2GiB"],
    "readAhead.windowMax": ["auto", "2Gi"],
    "limits.download": ["1Mi/s", "1023KiB/s", "1MiB", "Unlimited"],
    "hydrate.rate": [0, "0MiB/s", "auto", "AUTO"],
    "gate.deadline": [30, "999ms", "59m 60s", "1h1us", "5s "],
    "fetch.deadline": ["20s"],
    "cluster.tagFallback": ["30d", "721h"],
    "fetch.parallel": ["auto", 0, "256", 257],
    "quota.minFree": ["90%", "30", "30 %", 91],
    "log.level": ["WARN", "loud"],
    "stateDir": ["", "data"],
    "hostsDir": [""],
    "cluster.listen": [":4710", "[::]:65535", "::1:4710", "a:65536"],
    "hub.listen": ["off"],
    "mirror.listen": ["[::1]:4712", "127.0.0.2:1", "0.0.0.0:4712", "localhost:4712"],
    "mirror.registries": ["*, Registry.example:5000", ["https://docker.io"], ["registry"]],
    "mirror.enabled": [True],
    "mirror.only": [True],
    "mirror.serviceListen": ["off", ":4717"],
    "mirror.serviceRegistries": ["docker.io, Registry.example:5000", ["*"], ["registry"]],
    "proxy.https": ["http://user:word@proxy:3128", "proxy:3128"],
    "hub.endpoint": ["https://hub.example/path", "https://user@hub.example"],
    "s3.endpoints": [["https://s3.amazonaws.com", "http://*.store.example:9000"], ["store.example"], ["https://store.example/bucket"]],
    "fetch.stores": [["https://bucket.example/a"], ["s3://bucket"]],
    "hydrate.whole": [
        ["*", "r.example/a-*", "localhost/a", "hf://Org/*", "docker.io/ngin*"], ["team/*"], ["r.example/a:1"], "docker.io/nginx",
    ],
    "cluster.keyed": [["nginx"]],
    "indexer.repository": ["r:5000/a/b", "indexes", "r.example/a:1"],
    "preheat.labels": [["a.example/b=c", "d="], ["a"]],
    "gate.agentUser": ["a b"],
    "cluster.trustDomain": ["Example.org"],
    "cluster.zone": ["a\nb"],
    "preheat.images": [
        ["oci://r.example/a:1", "docker://nginx", "hf://org/model@main?include=*.json", "R.example/a@sha256:" + "0" * 64],
        ["s3://bucket/a%20b?include=*.json"], ["r.example/App"],
        ["r.example/a@sha256:0"], [{"image": "r.example/a", "nodeSelector": {"pool": "a b"}}],
    ],
    "registries": [
        {"r.example:5000": {"mirrors": ["m.example/cache/"], "username": "a", "passwordFile": "/a"}, "[::1]": {"plainHTTP": True}},
        {"https://r.example": {}},
        *({"r.example": entry} for entry in [
            {"mirrors": ["https://m.example"]}, {"tokenServers": ["a/b"]}, {"username": "a"}, {"clientKey": "/a"}, {"caFile": ""},
            {"plainHTTP": True, "insecure": True}]),
    ],
}
SETTINGS: list[Json] = [
    *({key.split(".")[0]: {key.split(".")[1]: value} if "." in key else value} for key, values in VALUES.items() for value in values),
    {"mirror": {"only": True, "enabled": True, "registries": "*"}, "cluster": {"retain": "1Gi"}},
    *({"mirror": {"enabled": True, "registries": "*", "serviceListen": ":4717", "serviceRegistries": names}} for names in ("", "ghcr.io")),
]
POOLS = "mirror.nodes.label=os,mirror.nodes.values={a},retain.nodes.label=pool,retain.nodes.values={b},"
VARIABLE = "agent.extraEnv[0].name=CHUNKD_{},agent.extraEnv[0].value={}"
# Values that reach only some agents, or reach them by another way than `chunkd`.
ACCEPTED = [
    POOLS + "retain.size=50Gi,chunkd.quota.minFree=30%," + VARIABLE.format("LOG_LEVEL", "$(LEVEL)"),
    "mirrorOnly=true,retain.size=0,chunkd.mirror.listen=0.0.0.0:1,chunkd.cluster.retain=2PiB," + VARIABLE.format("CLUSTER_RETAIN", "1Gi"),
]
REFUSED = {
    POOLS + "retain.size=50GB": "retain.size: expected a size such as",
    "chunkd.quota.highWater=50": "quota.highWater: expected a size such as",
    "retain.size=50": "retain.size: expected a size such as",
    "chunkd.indexer.cacheSize=4GB": "indexer.cacheSize: expected a size such as",
    POOLS + "retain.size=2000TiB": "retain.size",
    POOLS + "chunkd.mirror.registries=\\,": "mirror.registries",
    "indexer.enabled=true,indexer.repository=indexes": "indexer.repository",
    "preheat.images={r.example/App}": "preheat.images",
    VARIABLE.format("QUOTA_HIGH_WATER", "50GB"): "CHUNKD_QUOTA_HIGH_WATER",
    "chunkd.indexer.store=registry": "chunkctl image index",
    "chunkd.quota.lowWater=1Gi": "90% of quota.highWater",
    VARIABLE.format("FETCH_DEADLINE", "5s"): "set gate.deadline instead",
    VARIABLE.format("QUOTA", "50Gi"): "CHUNKD_QUOTA",
}
# Helm stops at the first refusal, so this template collects the verdicts on all cases in one run.
VERDICTS = """
{{- $rules := .Files.Get "files/settings.json" | fromJson }}
verdicts:
{{- range .Values.cases }}
  - {{ include "chunkd.settingsProblems" (dict "rules" $rules "settings" . "variables" list) | toJson }}
{{- end }}
"""


def agent_refusal(configuration: str, variables: dict[str, str]) -> str:
    with tempfile.NamedTemporaryFile("w") as file:
        print(configuration, file=file, flush=True)
        result = subprocess.run([sys.argv[1], "gate-options", "--config", file.name], env=variables,
                                capture_output=True, text=True, timeout=120, check=False)
    expect(result.returncode in (0, 2), f"chunkctl failed: {result.stderr}")
    return result.stderr if result.returncode else ""


def template_refusals() -> list[str]:
    with tempfile.TemporaryDirectory() as directory:
        chart = pathlib.Path(directory)
        for name in "Chart.yaml", "files/settings.json", "templates/_settings.tpl":
            (chart / name).parent.mkdir(exist_ok=True)
            shutil.copy(CHART / name, chart / name)
        (chart / "templates/verdicts.yaml").write_text(VERDICTS)
        (chart / "values.yaml").write_text(json.dumps({"cases": SETTINGS}))
        result = template(None, chart)
    expect(result.returncode == 0, result.stderr)
    return [verdict.strip() for verdict in yaml.safe_load(result.stdout)["verdicts"]]


def compare_settings() -> list[str]:
    schema = jsonschema.Draft7Validator(json.loads((CHART / "values.schema.json").read_text()))
    problems = []
    for settings, refusal in zip(SETTINGS, template_refusals(), strict=True):
        by_chart = refusal or "".join(error.message for error in schema.iter_errors({"chunkd": settings}))
        by_agent = agent_refusal(json.dumps(settings), {})
        if bool(by_chart) != bool(by_agent):
            problems.append(f"only the {'chart' if by_chart else 'agent'} refuses {settings}: {by_chart or by_agent}")
    return problems


def compare_pools() -> list[str]:
    problems = [f"{values} is not refused for {name}" for values, name in REFUSED.items()
                if name not in template(None, CHART, "--set", values).stderr]
    for values in ACCEPTED:
        objects = render(None, CHART, "--set", values)
        for name, item in ((name, item) for (kind, name), item in objects.items() if kind == "DaemonSet"):
            containers = {each["name"]: {variable["name"]: variable.get("value") for variable in each.get("env", [])}
                          for each in item["spec"]["template"]["spec"]["containers"]}
            # agent-start gives a mirror no budget.
            budget = "0" if "relay" in containers else containers["agent"].get("CHUNKD_CLUSTER_RETAIN", "0")
            configuration = objects["ConfigMap", "chunkd"]["data"]["mirror.yaml" if name == "chunkd-mirror" else "config.yaml"]
            if refusal := agent_refusal(configuration, {"CHUNKD_CLUSTER_RETAIN": budget}):
                problems.append(f"{name} does not start with {values}: {refusal}")
            if "gate" in containers and containers["gate"]["MIN_FREE_PERCENT"] != "30":
                problems.append(f"the installer of {name} misreads quota.minFree in {values}")
    return problems


def main() -> None:
    problems = compare_pools() + compare_settings()
    expect(not problems, "\n".join(problems))


if __name__ == "__main__":
    main()
