"""The chart's alerts and dashboard, in a Prometheus that scrapes three agents, an indexer and an issuer.

The rules run without their `for` delays, and with a lower minimum volume for the offload. alerts.test.yaml covers both.
This file must run before test_ui.py, since Prometheus has to see every download.
"""
import contextlib
import http.client
import http.server
import json
import re
import ssl
import subprocess
import unittest
import urllib.parse
from typing import Any

from rig.stand_ins.monitoring import JSONHandler, api_server_objects, serving

from .local_cluster import (
    CLUSTER, ENVIRONMENT, PROGRAMS, REGISTRY, ROOT, TIMEOUT, WORK, chunkctl, eventually, mount, native_image, oci_image, run, running,
    set_preheat_list,
)

FILES = ROOT / "charts/chunkd/files"
PROMETHEUS = "127.0.0.1:9090"
ISSUER = "127.0.0.1:4710"
TARGETS = {"agent": [f"10.77.0.{10 + node}:4711" for node in (1, 2, 3)], "indexer": ["10.77.0.2:4711"], "issuer": ["127.0.0.1:4711"]}
# These have no series until the first failure or mirrored pull.
SPARSE_METRICS = re.compile(r"chunkd_(fetch_errors|failed_chunks|mount_errors|trace_errors|registry_retries|mirror_requests)_total")


def api(path: str, **parameters: str) -> Any:
    """Returns None while Prometheus is starting."""
    with contextlib.suppress(ConnectionError), contextlib.closing(http.client.HTTPConnection(PROMETHEUS, timeout=TIMEOUT)) as connection:
        connection.request("GET", f"/api/v1/{path}?{urllib.parse.urlencode(parameters)}")
        response = connection.getresponse()
        assert response.status in (200, 503), f"{parameters}: {response.read()}"
        return json.load(response)["data"] if response.status == 200 else None


def query(expression: str) -> list[float]:
    for variable, value in {"$instance": ".*", "$__rate_interval": "10m", "$__range": "1h"}.items():
        expression = expression.replace(variable, value)
    data = api("query", query=expression)
    return [float(series["value"][1]) for series in data["result"]] if data else []


def wait_for(expression: str) -> None:
    eventually(lambda: query(expression), what=expression)


def expect_alerts(*names: str) -> None:
    """Waits until exactly these alerts fire. The latency of misses depends on the machine's load."""
    eventually(lambda: {alert["labels"]["alertname"].removeprefix("Chunkd") for alert in api("alerts")["alerts"]} - {"MissesSlow"},
               lambda firing: firing == set(names), f"alerts {names}")


class PrometheusTests(unittest.TestCase):
    def setUp(self) -> None:
        panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
        self.panels = {panel["title"]: [target["expr"] for target in panel["targets"]] for panel in panels if "targets" in panel}
        self.start_issuer()
        rules = re.sub(r"(?m)^ +for: .*\n", "", (FILES / "alerts.yaml").read_text()).replace("10 * 2^30", "2^20")
        (WORK / "rules.yaml").write_text(rules)
        (WORK / "prometheus.yaml").write_text(json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"}, "rule_files": ["rules.yaml"],
            "scrape_configs": [{"job_name": job, "static_configs": [{"targets": targets}]} for job, targets in TARGETS.items()],
        }))
        self.enterContext(running("prometheus", f"--config.file={WORK}/prometheus.yaml", f"--storage.tsdb.path={WORK}/tsdb",
                                  f"--web.listen-address={PROMETHEUS}", "--log.level=error"))

    def start_issuer(self) -> None:
        account = WORK / "account"
        account.mkdir()
        (account / "token").write_text("issuer-token")
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=api",
            "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", account / "key", "-out", account / "ca.crt")
        self.signing_request = run("openssl", "req", "-new", "-key", account / "key", "-subj", "/CN=node-4")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(account / "ca.crt", account / "key")
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), JSONHandler)
        server.socket = context.wrap_socket(server.socket, server_side=True)
        self.api_objects = api_server_objects()
        self.enterContext(serving(server, self.api_objects))
        (WORK / "issuer.yaml").write_text(json.dumps({
            "cluster": {"listen": ISSUER}, "metrics": {"address": TARGETS["issuer"][0]},
            "issuer": {"secret": "chunkd/ca", "configMap": "chunkd/ca", "nodeAccount": "chunkd/agent"}}))
        self.issuer = self.enterContext(running(
            PROGRAMS / "chunkd", "--role", "issuer", "--config", WORK / "issuer.yaml", "--service-account-dir", account,
            stderr=subprocess.DEVNULL,
            env={**ENVIRONMENT, "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(server.server_port)}))

    def request_certificate(self) -> str:
        return run("curl", "-sSk", "-H", "Authorization: Bearer node-token", "--data-binary", self.signing_request,
                   f"https://{ISSUER}/v1/certificates/node")

    def test_dashboard_and_alerts_follow_the_cluster(self) -> None:
        native, images = native_image("shared", 8), [oci_image(f"plain-{number}") for number in range(4)]
        wait_for("sum(up) == 5 and count(chunkd_issuer_ca_expiry_seconds > 0)")
        expect_alerts()
        self.check_offload(native)

        self.assertIn("BEGIN CERTIFICATE", self.request_certificate())
        mount(1, images[0])
        self.check_dashboard()
        expect_alerts()
        self.check_failures(images[1:])
        rules = [rule for group in api("rules")["groups"] for rule in group["rules"]]
        self.assertEqual([rule for rule in rules if rule["health"] != "ok"], [])

    def check_offload(self, image: str) -> None:
        run("sha256sum", mount(1, image))
        expect_alerts("OffloadLow")
        for node in (2, 3):
            chunkctl(node, "prefetch", image)
        expect_alerts()

        def ratios() -> list[float]:
            traffic = json.loads(chunkctl(1, "stat", "--cluster", "-o", "json"))["totals"]["traffic"]
            return [traffic["peerBytes"] / (traffic["peerBytes"] + traffic["registryBytes"]), *query(self.panels["Offload ratio"][0])]

        eventually(ratios, lambda pair: abs(pair[0] - pair[1]) < 0.05, "the dashboard agrees with stat --cluster")

    def check_dashboard(self) -> None:
        for title, condition in {
            "Nodes without gate": "== 0", "Issuers ready": "== 1", "Indexers ready": "== 1", "Certificate requests": "> 0",
            "CA expires in": "> 86400", "Index lookups": "> 0", "Indexing": '> 0 and on (result) chunkd_lazy_indexes_total{result="made"}',
        }.items():
            wait_for(f"({self.panels[title][0]}) {condition}")
        expressions = [expression for panel in self.panels.values() for expression in panel]
        eventually(lambda: [text for text in expressions if not query(text) and not SPARSE_METRICS.search(text)],
                   lambda empty: not empty, "every panel has data")

    def check_failures(self, images: list[str]) -> None:
        self.api_objects.clear()
        for _ in range(4):
            self.assertIn("the API server returned 404", self.request_certificate())
        # The indexer can write the file that receives uploads, but cannot store their indexes.
        cache = CLUSTER / "indexer/state/agent/indexes"
        (cache / "upload").touch()
        (cache / "upload").chmod(0o666)
        cache.chmod(0o500)
        for image in images:
            mount(1, image)
        self.addCleanup(set_preheat_list, "[]")
        set_preheat_list(json.dumps([f"{REGISTRY}/absent:1"]))
        failing = ["IssuerSyncFailing", "IssuerRequestsFailing", "IndexingFailing", "PreheatFailing"]
        expect_alerts(*failing)

        self.issuer.kill()
        run("cluster/indexer", "stop")
        set_preheat_list("[")
        for image in images:
            for node in (2, 3):
                mount(node, image)
        expect_alerts(*failing, "IssuerDown", "IndexerDown", "IndexerUnreachable", "PreheatListInvalid")
