"""Drives headless Chromium through the DevTools protocol, over a socket pair."""
import base64
import contextlib
import json
import socket
import tempfile
from collections.abc import Iterator
from typing import Any

from .local_cluster import ENVIRONMENT, ROOT, TIMEOUT, WORK, eventually, running

# The sandbox does not start as root.
FLAGS = [
    "--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--hide-scrollbars",
    "--disable-background-networking", "--disable-component-update", "--disable-extensions", "--disable-sync", "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--password-store=basic", "--remote-debugging-pipe",
]
KEY_CODES = {"Tab": 9, "Enter": 13, "ArrowLeft": 37, "ArrowDown": 40, "/": 191}


class Browser:
    def __init__(self, connection: socket.socket) -> None:
        self.connection = connection
        self.received = b""
        self.last_id = 0
        self.session: dict[str, str] = {}
        # Exceptions and policy violations, and the URL of every request.
        self.errors: list[Any] = []
        self.requests: list[str] = []
        target = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **target)
        for domain in ("Runtime", "Log", "Network"):
            self.call(f"{domain}.enable")

    def call(self, method: str, **params: Any) -> Any:
        self.last_id += 1
        self.connection.sendall(json.dumps({"id": self.last_id, "method": method, "params": params, **self.session}).encode() + b"\0")
        while (message := self.receive()).get("id") != self.last_id:
            event, detail = message["method"], message["params"]
            if event == "Network.requestWillBeSent":
                self.requests.append(detail["request"]["url"])
            elif event == "Runtime.exceptionThrown" or (event == "Log.entryAdded" and detail["entry"]["source"] != "network"):
                self.errors.append(detail)
        assert "error" not in message, f"{method}: {message}"
        return message["result"]

    def receive(self) -> Any:
        while b"\0" not in self.received:
            data = self.connection.recv(1 << 20)
            assert data, f"Chromium exited: {(WORK / 'chromium.log').read_text()}"
            self.received += data
        message, _, self.received = self.received.partition(b"\0")
        return json.loads(message)

    def open(self, url: str) -> None:
        self.call("Page.navigate", url="about:blank")
        self.resize(1360, 900)
        self.errors, self.requests = [], []
        self.call("Page.navigate", url=url)

    def resize(self, width: int, height: int) -> None:
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def prefer(self, scheme: str) -> None:
        self.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def evaluate(self, expression: str) -> Any:
        result = self.call("Runtime.evaluate", expression=expression, returnByValue=True)
        assert "exceptionDetails" not in result, result
        return result["result"].get("value")

    def each(self, selector: str, expression: str = "e.textContent") -> list[Any]:
        return self.evaluate(f"[...document.querySelectorAll({json.dumps(selector)})].map((e) => {expression})")

    def wait_for(self, selector: str, text: str) -> None:
        eventually(lambda: (self.each(selector), self.each("#errors"), self.errors),
                   lambda state: text in "\n".join(state[0]), f"{text!r} in {selector}")

    def press(self, key: str) -> None:
        text = {"Enter": "\r", "/": "/"}.get(key, "")
        for kind in ("keyDown", "keyUp"):
            self.call("Input.dispatchKeyEvent", type=kind, key=key, text=text, windowsVirtualKeyCode=KEY_CODES[key])

    def tab_to(self, selector: str) -> None:
        for _ in range(150):
            self.press("Tab")
            if self.each(f"{selector}:focus-visible"):
                return
        raise AssertionError(f"the Tab key does not reach {selector}")

    def screenshot(self, name: str) -> None:
        path = ROOT / f".build/screenshots/{name}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        self.evaluate("scrollTo(0, 0)")
        path.write_bytes(base64.b64decode(self.call("Page.captureScreenshot", captureBeyondViewport=True)["data"]))


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    ours, theirs = socket.socketpair()
    ours.settimeout(TIMEOUT)
    # Chromium reads commands from descriptor 3 and answers on 4.
    command = ["sh", "-c", 'exec chromium "$@" 3<&0 4<&0 </dev/null', "sh", *FLAGS, f"--user-data-dir={tempfile.mkdtemp(dir=WORK)}"]
    environment = {**ENVIRONMENT, "TMPDIR": str(WORK), "DBUS_SESSION_BUS_ADDRESS": "disabled:", "DBUS_SYSTEM_BUS_ADDRESS": "disabled:"}
    with open(WORK / "chromium.log", "w") as log, running(*command, stdin=theirs, stdout=log, stderr=log, env=environment) as process:
        theirs.close()
        with ours:
            yield Browser(ours)
        process.wait(TIMEOUT)
