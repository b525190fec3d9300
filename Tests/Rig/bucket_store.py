"""SeaweedFS as an S3 store beside a `rig.hub_cluster`, with boto3 and the AWS CLI as its clients."""

import contextlib
import importlib
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import rig
from rig.hub_cluster import HOST, TIMEOUT

PORT = 8333
# Every secret begins with this, so that one search finds a leak of any of them.
SECRET = "s3secret"


def key(user: str) -> dict[str, str]:
    return {"AWS_ACCESS_KEY_ID": user, "AWS_SECRET_ACCESS_KEY": SECRET + user}


class Store(contextlib.ExitStack):
    """Start it inside a cluster, whose network has no way out. `users` has SeaweedFS's actions for each access key."""

    def __init__(self, tools: Path, directory: Path, users: dict[str, list[str]], host: str = HOST) -> None:
        super().__init__()
        self.tools, self.directory = tools / "store", directory
        self.users = users | {"admin": ["Admin", "Read", "List", "Write"]}
        self.host, self.endpoint = host, f"http://{host}:{PORT}"

    def __enter__(self) -> "Store":
        self.directory.mkdir()
        identities = [{"name": user, "actions": actions,
                       "credentials": [] if user == "anonymous" else [{"accessKey": user, "secretKey": SECRET + user}]}
                      for user, actions in self.users.items()]
        (self.directory / "s3.json").write_text(json.dumps({"identities": identities}))
        log = self.enter_context((self.directory / "log").open("wb"))
        # Its parts talk through sockets with fixed names in /tmp, so two stores would join each other.
        private = ["unshare", "--mount", "sh", "-ec", 'mount -t tmpfs tmpfs /tmp; exec "$@"', "sh"]
        options = [f"-dir={self.directory}", f"-ip={self.host}", "-volume.port=8081", "-volume.max=200", "-master.volumeSizeLimitMB=4096",
                   "-master.telemetry=false", "-s3", f"-s3.port={PORT}", f"-s3.config={self.directory}/s3.json",
                   "-idleTimeout=600", "-s3.idleTimeout=600"]
        self.process = self.enter_context(subprocess.Popen(
            [*private, self.tools / "bin/weed", "server", *options],
            env={"HOME": str(self.directory)}, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        self.callback(self.process.kill)
        sys.path.insert(0, str(self.tools / "python"))
        # After an empty upload with `Expect: 100-continue`, boto3 misreads the next response and waits for a minute.
        os.environ["BOTO_EXPERIMENTAL__NO_EMPTY_CONTINUE"] = "true"
        self.boto3 = importlib.import_module("boto3")
        self.client = self.boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1", aws_access_key_id="admin",
                                        aws_secret_access_key=SECRET + "admin", config=self.boto3.session.Config(proxies={}))
        try:
            rig.until(TIMEOUT, "SeaweedFS starts", self.is_up)
        except BaseException:
            self.close()
            raise
        return self

    def is_up(self) -> bool:
        try:
            return bool(self.client.list_buckets())
        except Exception:  # noqa: BLE001 (botocore has no common base for its errors)
            return False

    def upload(self, bucket: str, name: str, path: Path, **arguments: Any) -> None:
        """Like `aws s3 cp`: in parts of 8 MiB if the file is larger."""
        self.client.upload_file(str(path), bucket, name, ExtraArgs=arguments)

    def aws(self, *arguments: object) -> str:
        variables = key("admin") | {"PYTHONPATH": str(self.tools / "python"), "AWS_ENDPOINT_URL": self.endpoint, "PATH": os.environ["PATH"],
                                    "HOME": str(self.directory), "AWS_EC2_METADATA_DISABLED": "true", "LANG": "C.UTF-8"}
        return str(rig.run(sys.executable, "-m", "awscli", *arguments, env=variables, timeout=TIMEOUT))
