"""Credentials of callers and of pods."""

import json
import os
from pathlib import Path

import pytest
import rig
from models.support import MIB, expect_at_most, expect_equal, expect_files, invert_bytes, post
from rig.bucket_store import PORT, SECRET, key
from rig.hub_cluster import HOST

from .scene import ENDPOINT, READER, ROLE, SAMPLES, TOKEN

pytestmark = pytest.mark.long

WEB_IDENTITY = {"AWS_ROLE_ARN": ROLE, "AWS_WEB_IDENTITY_TOKEN": TOKEN}


def expect_volume(scene, variables, files):
    reply = scene.volume(variables)
    assert "result" in reply, reply
    expect_files(Path(reply["result"]["mountPath"]), files)
    post(scene.node, "umounts", {"manifestDigest": reply["result"]["manifestDigest"]})


def expect_denied(scene, variables, words):
    reply = scene.volume(variables)
    assert words in reply.get("error", {}).get("message", "") and SECRET not in json.dumps(reply), reply


def test_every_pod_proves_access(scene):
    files = scene.put(scene.model())
    expect_volume(scene, READER, files)
    expect_denied(scene, None, "no credentials were sent")
    expect_denied(scene, key("other"), "s3:ListBucket")
    expect_denied(scene, key("nolist"), "s3:ListBucket")
    expect_denied(scene, key("noread"), "s3:GetObject")
    expect_denied(scene, READER | {"AWS_SECRET_ACCESS_KEY": SECRET}, "check AWS_SECRET_ACCESS_KEY")
    expect_denied(scene, key("unknown"), "does not know the access key")
    scene.front.log.clear()
    expect_volume(scene, READER, files)
    expect_at_most(scene.front.sent(), SAMPLES)
    # One object of a model may have a policy of its own.
    scene.front.faults.before = lambda request: (403, "AccessDenied", "Access Denied") if request.key.endswith("json") else None
    expect_denied(scene, READER, "config.json")


def test_public_bucket(scene):
    scene.bucket = "public"
    files = scene.put(scene.model())
    expect_volume(scene, None, files)
    expect_files(scene.nodes[1].mount(scene.reference), files)


def test_node_identity(scene):
    """It serves the node's preheating, and no pod."""
    files, node = scene.put(scene.model()), scene.node
    original, environment = node.config.read_text(), scene.environment
    try:
        scene.environment = environment | READER
        node.configure(f"preheat.images: [{scene.reference}]")
        scene.restart(node)
        scene.environment = environment
        rig.until(60, "the model is preheated", lambda: node.resident_bytes() > 2 * MIB)
        expect_files(node.mount(scene.reference), files)
        expect_denied(scene, None, "no credentials were sent")
        scene.refusal("no credentials were sent", AWS_ENDPOINT_URL=f"http://{HOST}:{PORT}")
    finally:
        scene.environment = environment
        node.config.write_text(original)
        scene.restart(node)


def test_endpoints_of_pods(scene):
    files, direct = scene.put(scene.model()), f"http://{HOST}:{PORT}"
    expect_denied(scene, READER | {"AWS_ENDPOINT_URL": direct}, "s3.endpoints")
    expect_denied(scene, WEB_IDENTITY | {"AWS_ENDPOINT_URL_STS": direct}, "s3.endpoints")
    expect_equal(scene.front.log, [])
    expect_volume(scene, READER | {"S3_ENDPOINT": ENDPOINT.removeprefix("http://"), "S3_USE_HTTPS": "0"}, files)


def test_web_identity(scene):
    files = scene.put(scene.model(30))
    expect_denied(scene, WEB_IDENTITY | {"AWS_WEB_IDENTITY_TOKEN": SECRET}, "trust policy")
    scene.once_at(16 * MIB, scene.front.expire_sessions)
    expect_volume(scene, WEB_IDENTITY, files)
    expect_equal(list(scene.front.sessions.values())[:2], [False, True])
    expect_at_most(scene.front.sent(), 31 * MIB)
    # The store forgets its sessions.
    scene.front.sessions.clear()
    expect_volume(scene, WEB_IDENTITY, files)


def test_renewed_token(scene):
    """The token of the mount is no longer valid when the model turns out to be damaged."""
    files, node, newer = scene.put(scene.model()), scene.node, WEB_IDENTITY | {"AWS_WEB_IDENTITY_TOKEN": TOKEN + "2"}
    mounted = scene.volume(WEB_IDENTITY)["result"]

    def renew(variables):
        return post(node, "volume-renewals", {"reference": scene.reference, "credentials": {"s3": variables}})

    scene.front.trusts = lambda _role, token: token == TOKEN + "2"
    scene.front.expire_sessions()
    scene.front.log.clear()
    assert "error" not in renew(newer)
    expect_equal(scene.front.log, [])
    invert_bytes(node.blobs(len(files["model.safetensors"]))[0], MIB)
    assert node.attempt("verify", "--repair", mounted["manifestDigest"]).returncode
    assert "trust policy" in renew(WEB_IDENTITY | {"AWS_WEB_IDENTITY_TOKEN": SECRET})["error"]["message"]
    assert "s3.endpoints" in renew(newer | {"AWS_ENDPOINT_URL": f"http://{HOST}:{PORT}"})["error"]["message"]
    for _ in range(3):
        assert "error" not in renew(newer)
    expect_equal(sum("list-type" in request.query for request in scene.front.log), 1)
    expect_files(Path(mounted["mountPath"]), files)
    post(node, "umounts", {"manifestDigest": mounted["manifestDigest"]})


def test_faults_that_look_like_an_overwrite(scene):
    scene.put({"model.safetensors": scene.weights(2)})

    def served_with(**fields):
        def after(request, headers, block):
            if "list-type" not in request.query:
                headers |= {name.replace("_", "-"): value for name, value in fields.items()}
            return block

        return after

    scene.front.faults.before = lambda request: (412, "PreconditionFailed", "") if "if-match" in request.headers else None
    expect_denied(scene, READER, "refuses If-Match")
    scene.front.reset()
    scene.front.faults.after = served_with(etag='"other"')
    expect_denied(scene, READER, "but serves it with '\"other\"'")
    scene.front.faults.after = served_with(etag='W/"other"', x_goog_stored_content_encoding="gzip")
    expect_denied(scene, READER, "Content-Encoding gzip")


def test_profiles(scene):
    files, home = scene.put(scene.model()), scene.scratch / "home"
    (home / ".aws").mkdir(parents=True)
    (home / "token").write_text(TOKEN + "\n")
    (home / ".aws/credentials").write_text(f"\ufeff[team]\r\naws_access_key_id = reader\r\naws_secret_access_key={SECRET}reader\r\n")
    (home / ".aws/config").write_text(f"[profile team]\nservices = local\n[services local]\ns3 =\n  endpoint_url = http://{HOST}:{PORT}\n"
                                      f"[profile role]\nrole_arn = {ROLE}\nweb_identity_token_file = {home}/token\n")
    expect_files(scene.node.mount(scene.reference, HOME=str(home), AWS_PROFILE="team"), files)
    expect_equal(scene.front.log, [])
    expect_files(scene.node.mount(scene.reference, HOME=str(home), AWS_PROFILE="role"), files)
    scene.refusal("profile 'absent' does not exist", HOME=str(home), AWS_PROFILE="absent")
    scene.refusal("must be set together", AWS_ACCESS_KEY_ID="reader")


def test_expiring_process(scene):
    """chunkctl asks the profile again, and the download continues."""
    files, output, config = scene.put(scene.model(200)), scene.scratch / "output", scene.scratch / "config"
    config.write_text(f"[default]\ncredential_process = cat {output}\n")

    def renew():
        name = f"ASIA{os.urandom(4).hex()}"
        output.write_text(json.dumps({"Version": 1, "AccessKeyId": name, "SecretAccessKey": SECRET + name,
                                      "SessionToken": f"{SECRET}/{name}+="}))
        scene.front.expire_sessions()
        scene.front.sessions[name] = True

    renew()
    pending = scene.once_at(184 * MIB, renew)
    expect_files(scene.node.mount(scene.reference, AWS_CONFIG_FILE=str(config)), files)
    expect_equal(pending, [])
    expect_equal(sum(request.start == 0 and request.sent == 8 * MIB for request in scene.front.log), 1)
