"""Where `chunkctl layers fetch` gets a private layer, and who gets its password."""

import http.server
import json
import os
import threading

import pytest
import rig
from rig.memory_registry import LOGIN

from .scene import MEBIBYTE


def auth_file(scene, **changes):
    return json.dumps({"auths": {scene.registry.host: LOGIN | changes}}).encode()


def fetch(node, image, *options, config=None, **more):
    command = node.command("chunkctl", "layers", "fetch", image.reference, "--address", node.containerd.socket)
    rig.run(*command, "--config", config or node.config, *options, **more)


def has_layer(node, image):
    return image.layers[0].digest in rig.run("ctr", "-a", node.containerd.socket, "-n", "k8s.io", "content", "list", "--quiet")


def pulled(scene, *nodes):
    image = scene.image("private/scanned", scene.layer(MEBIBYTE))
    for node in nodes:
        node.containerd.pull(image)
        assert not has_layer(node, image)
    return image


def test_from_a_peer_only_with_the_password(scene, tmp_path):
    first, second, third = scene.nodes
    image = pulled(scene, *scene.nodes)
    (tmp_path / "config.json").write_bytes(auth_file(scene))
    fetch(first, image, "--authfile", tmp_path / "config.json")
    scene.registry.sent.clear()
    fetch(second, image, "--authfile", tmp_path / "config.json")
    assert has_layer(second, image)
    scene.check_not_downloaded(*image.layers)

    # This agent has the password of the pull, and both of its peers have the layer.
    with pytest.raises(rig.Failed, match="requires credentials"):
        fetch(third, image)
    with pytest.raises(rig.Failed, match="rejects the password of tenant from standard input"):
        fetch(third, image, "--authfile", "-", input=auth_file(scene, password="wrong"))
    assert not has_layer(third, image)

    # The user's own login does not go to the mirror.
    scene.registry.sent.clear()
    fetch(third, image, env=os.environ | {"DOCKER_CONFIG": str(tmp_path)})
    assert has_layer(third, image) and scene.registry.sent[image.layers[0].digest] == len(image.layers[0].blob)


def test_another_user_on_the_mirrors_port(scene, tmp_path):
    node = scene.nodes[0]
    image, received = pulled(scene, node), []

    class Challenger(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            received.append(self.headers["Authorization"])
            self.send_response(401)
            self.send_header("WWW-Authenticate", 'Basic realm="chunkd"')
            self.end_headers()

    config = tmp_path / "config.yaml"
    with http.server.HTTPServer(("127.0.0.1", 0), Challenger) as server:
        config.write_text(json.dumps(node.settings | {"mirror": node.settings["mirror"] | {"listen": f"127.0.0.1:{server.server_port}"}}))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            fetch(node, image, "--authfile", "-", config=config, input=auth_file(scene))
        finally:
            server.shutdown()
    assert has_layer(node, image) and set(received) == {None}, received
