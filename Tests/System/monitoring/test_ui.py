"""chunkctl ui: who can read it, when it exits, and what the page shows."""
import contextlib
import http.client
import json
import os
import signal
import socketserver
import subprocess
import unittest
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

from rig.stand_ins.monitoring import MARKUP, JSONHandler, agent_objects, serving

from .browser import chromium
from .local_cluster import CLUSTER, PROGRAMS, TIMEOUT, WORK, chunkctl, eventually, mount, native_image, run, running, set_preheat_list


class UI:
    def __init__(self, process: subprocess.Popen) -> None:
        self.process = process
        self.url = process.stdout.readline().strip()
        self.origin, _, self.token = self.url.partition("#token=")
        self.port = urllib.parse.urlsplit(self.url).port

    def status(self, path: str, method: str = "GET", **headers: str) -> int:
        assert self.port, self.process.stderr.read()
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            connection.request(method, path, headers=headers)
            return connection.getresponse().status


@contextlib.contextmanager
def start_ui(*arguments: str, socket: Path = CLUSTER / "n1/run/control.sock", port: int = 0) -> Iterator[UI]:
    with running(PROGRAMS / "chunkctl", "ui", "--config", "/dev/null", "--socket", socket, "--port", str(port), *arguments,
                 stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        yield UI(process)


class CommandTests(unittest.TestCase):
    def test_data_needs_the_token_and_is_read_only(self) -> None:
        with start_ui() as ui, start_ui() as other:
            bearer = f"Bearer {ui.token}"
            self.assertEqual(run("ss", "-Hltn", f"sport = {ui.port}").split()[3::5], [f"127.0.0.1:{ui.port}"])
            for path in ("/api/cluster", "/api/residency", "/api/faults", "/api/events", "/api/spans"):
                self.assertEqual(ui.status(path, Authorization=bearer), 200)
                self.assertEqual(ui.status(path), 401)
            for wrong in ("Bearer ", bearer[:-1], bearer + "0", f"Bearer {other.token}"):
                self.assertEqual(ui.status("/api/events", Authorization=wrong), 401)
            for host, status in {"localhost:18080": 200, "[::1]:1": 200, "localhost.example": 403, "localhost:1.example": 403}.items():
                self.assertEqual(ui.status("/api/events", Authorization=bearer, Host=host), status, host)
            for path in ("/api/gc", "/v1/stat", "/api/../v1/stat", "/../app.js"):
                self.assertEqual(ui.status(path, Authorization=bearer), 404, path)
            self.assertEqual(ui.status("/api/events", "DELETE", Authorization=bearer), 405)

    def test_exits_when_interrupted_or_abandoned(self) -> None:
        with start_ui() as closed, start_ui() as interrupted, start_ui("--idle-timeout", "500ms") as idle:
            self.assertEqual(idle.process.wait(TIMEOUT), 0)
            self.assertIn("not viewed for 500ms", idle.process.stderr.read())
            self.assertEqual([closed.status("/"), interrupted.status("/")], [200, 200])
            closed.process.stdout.close()
            interrupted.process.send_signal(signal.SIGINT)
            self.assertEqual([closed.process.wait(TIMEOUT), interrupted.process.wait(TIMEOUT)], [0, 0])

    def test_explains_why_it_cannot_start(self) -> None:
        first = self.enterContext(start_ui())
        for attempt, status, message in [
            (start_ui(port=first.port), 1, "choose another port"),
            (start_ui(socket=WORK / "absent.sock"), 1, "cannot reach chunkd"),
            (start_ui("--idle-timeout", "soon"), 2, "expected a duration"),
        ]:
            with attempt as ui:
                self.assertEqual((ui.url, ui.process.wait(TIMEOUT)), ("", status))
                self.assertIn(message, ui.process.stderr.read())


class PageTests(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.browser = cls.enterClassContext(chromium())

    def tearDown(self) -> None:
        self.assertEqual(self.browser.errors, [])

    def stand_in_ui(self, objects: dict) -> UI:
        socket = WORK / "stand-in.sock"
        socket.unlink(missing_ok=True)
        self.enterContext(serving(socketserver.ThreadingUnixStreamServer(str(socket), JSONHandler), objects))
        return self.enterContext(start_ui(socket=socket))

    def test_follows_a_real_cluster(self) -> None:
        page, ui = self.browser, self.enterContext(start_ui())
        image = native_image("apps/web", 8)
        page.open(ui.url)
        page.wait_for("#overview", "All 3 nodes are healthy")
        page.tab_to("#images input")
        page.call("Input.insertText", text="apps/web")

        data = mount(1, image)
        # Keeps the image empty, and its reader waiting.
        registry = int((CLUSTER / "registry.pid").read_text())
        os.kill(registry, signal.SIGSTOP)
        try:
            reader = self.enterContext(running("cat", data, stdout=subprocess.DEVNULL))
            page.wait_for("#reads tbody", f"({reader.pid})")
            page.wait_for("#images tbody", "(0%)")
            absent = page.each(".map .track", "e.getAttribute('d')")
        finally:
            os.kill(registry, signal.SIGCONT)
        self.assertEqual(reader.wait(TIMEOUT), 0)
        self.addCleanup(set_preheat_list, "[]")
        set_preheat_list(json.dumps([image]))
        page.wait_for("#images tbody", "(100%)")
        self.assertEqual(page.each(".map .full", "e.getAttribute('d')"), absent)
        page.wait_for("#starts", "containerd has pulled no image")
        page.wait_for("#reads", "No reader is waiting")
        page.wait_for("#waterfall", "Request to registry/")
        page.wait_for("#events", image)
        page.wait_for("#preheat", "Ready on 3 of 3 selected nodes")
        page.wait_for("#images tbody", "Complete on 3 nodes")
        page.wait_for("#zones", "Zone a → Zone b")
        page.wait_for("#history", "Share from peers")

        def totals() -> tuple[str, str]:
            saving = json.loads(chunkctl(1, "stat", "--cluster", "-o", "json"))["saving"]
            return (f"The registries sent {saving['sentBytes'] / 2**20:.1f} MiB instead of {saving['plainBytes'] / 2**20:.1f} MiB",
                    page.each("#overview")[0])

        eventually(totals, lambda pair: pair[1].startswith(pair[0]), "the page agrees with stat --cluster")
        self.check_themes()
        run("cluster/scenarios/kill", "3")
        self.addCleanup(run, "cluster/scenarios/restart", "3")
        page.wait_for("#nodes tbody tr:first-child", "node-3ano answer")
        self.assertEqual([url for url in page.requests if not url.startswith(ui.origin) or ui.token in url], [])

    def check_themes(self) -> None:
        page, backgrounds = self.browser, {}
        for scheme in ("light", "dark"):
            page.prefer(scheme)
            backgrounds[scheme] = page.each("body", "getComputedStyle(e).backgroundColor")
            page.screenshot(f"cluster-{scheme}")
        self.assertNotEqual(backgrounds["light"], backgrounds["dark"])
        page.each("#theme", "e.focus()")
        page.press("ArrowDown")
        self.assertEqual(page.each("body", "getComputedStyle(e).backgroundColor"), backgrounds["light"])

    def test_a_thousand_nodes_with_hostile_names(self) -> None:
        page, objects = self.browser, agent_objects()
        page.open(self.stand_in_ui(objects).url)
        page.wait_for("#overview", "2 of 1,000 nodes need attention")
        for section in ("#zones", "#images", "#preheat", "#nodes", "#reads", "#misses", "#waterfall", "#events", "#downloads"):
            page.wait_for(section, MARKUP + r"\u{202e}\u{1b}")
        self.assertEqual(page.each("main img, main script"), [])
        self.assertRegex(page.each("#downloads tbody")[0], "^hf://org/model.*GiB of 4.* GiBpeers.*Retrying")
        self.assertLess(len(page.each("*", "0")), 4000)
        self.assertEqual(page.each("#waterfall rect.registry", "[e.getAttribute('x'), e.getAttribute('width')]"), [["25%", "50%"]])
        page.screenshot("large")
        self.check_keyboard()

        page.tab_to("#nodes summary")
        page.press("Enter")
        objects["/v1/cluster"]["unanswered"] = []
        page.wait_for("#overview", "1 of 999 nodes needs attention")
        self.assertEqual(page.each("#nodes [open] summary:focus"), ["node-388"], "a refresh keeps the focus")
        page.resize(420, 900)
        self.assertEqual(page.evaluate("document.documentElement.scrollWidth"), 420)

    def check_keyboard(self) -> None:
        page = self.browser
        page.tab_to("#history")
        page.press("ArrowLeft")
        self.assertEqual(len(page.each("#history .selected")), 1)
        for control, result, text in [
            ("#nodes th:nth-child(4) button", "#nodes tbody tr:first-child", "node-998"),
            ("#nodes .pager button:last-child", "#nodes .pager", "21–40 of 1,000"),
            ("#misses tr:nth-child(2) button", "#waterfall", "0 to 1.00 s"),
        ]:
            page.tab_to(control)
            page.press("Enter")
            page.wait_for(result, text)
        page.press("/")
        page.call("Input.insertText", text="node-777")
        self.assertEqual(page.each("#nodes td:first-child"), ["node-777"])

    def test_shows_the_reasons_of_installers(self) -> None:
        page, objects = self.browser, agent_objects()
        objects["/v1/cluster"]["nodes"][5] |= {"problems": ["installer_incomplete"], "installerReason": "kata has a snapshotter"}
        objects["/v1/cluster"]["unanswered"][0] |= {"reason": "no_agent", "installerReason": MARKUP}
        page.open(self.stand_in_ui(objects).url)
        page.wait_for("#nodes tbody", "installer incompletekata has a snapshotter")
        page.wait_for("#nodes tbody", "no agent" + MARKUP)
        page.screenshot("installers")

    def test_states_a_loss_and_hides_a_single_zone(self) -> None:
        page, objects = self.browser, agent_objects()
        objects["/v1/cluster"] |= {"saving": {"sentBytes": 3 << 20, "plainBytes": 2 << 20}, "nodes": objects["/v1/cluster"]["nodes"][:1]}
        page.open(self.stand_in_ui(objects).url)
        page.wait_for("#overview h2", "No saving: the registries sent 3.0 MiB instead of 2.0 MiB")
        self.assertEqual(page.each("#zones", "e.checkVisibility()"), [False])

    def test_shows_retained_copies(self) -> None:
        page, objects = self.browser, agent_objects()
        first, second, *_ = objects["/v1/cluster"]["images"]
        first["retention"] = {"copies": 2, "wantedCopies": 2, "retainedBytes": 1}
        second["retention"] = {"copies": 0, "wantedCopies": 2, "retainedBytes": 0, "reason": "no_space"}
        objects["/v1/cluster"]["images"] = [first, second]
        page.open(self.stand_in_ui(objects).url)
        page.wait_for("#images tbody", "Retained: 2 copies")
        page.wait_for("#images tbody", "Not retained (no space)")

    def test_explains_why_it_has_no_data(self) -> None:
        page, objects = self.browser, agent_objects()
        del objects["/v1/cluster"], objects["/v1/residency"]
        ui = self.stand_in_ui(objects)
        page.open(ui.origin)
        page.wait_for("#errors", "including its token")
        page.call("Page.navigate", url=ui.url)
        page.wait_for("#errors", "chunkd is too old")
        self.assertEqual(page.evaluate("[location.href, document.cookie]"), [ui.origin, ""])
        # The tab remembers the token.
        page.open(ui.origin)
        page.wait_for("#events", "mount failed")
        ui.process.kill()
        page.wait_for("#errors", "chunkctl ui is not responding")
        page.wait_for("#status", "Out of date")
