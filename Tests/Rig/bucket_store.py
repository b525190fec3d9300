"""SeaweedFS and MinIO as S3 stores beside a `rig.hub_cluster`, with boto3 and the AWS CLI as their clients."""

import contextlib
import importlib
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

import rig
from rig.hub_cluster import HOST, TIMEOUT

PORT = 8333
# Every secret begins with this, so that one search finds a leak of any of them.
SECRET = "s3secret"


def key(user: str) -> dict[str, str]:
    return {"AWS_ACCESS_KEY_ID": user, "AWS_SECRET_ACCESS_KEY": SECRET + user}


class Store(contextlib.ExitStack):
    """Start it inside a cluster, whose network has no way out. `client` acts as the user `admin`."""

    def __init__(self, tools: Path, directory: Path, host: str, port: int, admin: str) -> None:
        super().__init__()
        self.tools, self.directory, self.admin = tools / "store", directory, admin
        self.host, self.port, self.endpoint = host, port, f"http://{host}:{port}"

    def command(self) -> list[str]:
        """Prepares the server's files, and returns its command line."""
        raise NotImplementedError

    def __enter__(self) -> Self:
        self.directory.mkdir()
        log = self.enter_context((self.directory / "log").open("wb"))
        self.process = self.enter_context(subprocess.Popen(
            self.command(), env={"HOME": str(self.directory)}, cwd=self.directory, stdin=subprocess.DEVNULL, stdout=log, stderr=log))
        self.callback(self.process.kill)
        sys.path.insert(0, str(self.tools / "python"))
        # After an empty upload with `Expect: 100-continue`, boto3 misreads the next response and waits for a minute.
        os.environ["BOTO_EXPERIMENTAL__NO_EMPTY_CONTINUE"] = "true"
        self.boto3 = importlib.import_module("boto3")
        self.client = self.boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1", aws_access_key_id=self.admin,
                                        aws_secret_access_key=SECRET + self.admin, config=self.boto3.session.Config(proxies={}))
        try:
            rig.until(TIMEOUT, f"{type(self).__name__} starts", self.is_up)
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
        variables = key(self.admin) | {
            "PYTHONPATH": str(self.tools / "python"), "AWS_ENDPOINT_URL": self.endpoint, "PATH": os.environ["PATH"],
            "HOME": str(self.directory), "AWS_EC2_METADATA_DISABLED": "true", "LANG": "C.UTF-8"}
        return str(rig.run(sys.executable, "-m", "awscli", *arguments, env=variables, timeout=TIMEOUT))


class SeaweedFS(Store):
    """It has users with different permissions, but keeps no checksums. `users` has its actions for each access key."""

    def __init__(self, tools: Path, directory: Path, users: dict[str, list[str]], host: str = HOST) -> None:
        super().__init__(tools, directory, host, PORT, "admin")
        self.users = users | {self.admin: ["Admin", "Read", "List", "Write"]}

    def command(self) -> list[str]:
        identities = [{"name": user, "actions": actions,
                       "credentials": [] if user == "anonymous" else [{"accessKey": user, "secretKey": SECRET + user}]}
                      for user, actions in self.users.items()]
        (self.directory / "s3.json").write_text(json.dumps({"identities": identities}))
        # Its parts talk through sockets with fixed names in /tmp, so two stores would join each other.
        private = ["unshare", "--mount", "sh", "-ec", 'mount -t tmpfs tmpfs /tmp; exec "$@"', "sh"]
        options = [f"-dir={self.directory}", f"-ip={self.host}", "-volume.port=8081", "-volume.max=200", "-master.volumeSizeLimitMB=4096",
                   "-master.telemetry=false", "-s3", f"-s3.port={self.port}", f"-s3.config={self.directory}/s3.json",
                   "-idleTimeout=600", "-s3.idleTimeout=600"]
        return [*private, f"{self.tools}/bin/weed", "server", *options]


class MinIO(Store):
    """It keeps checksums and has an STS. Its only user, `reader`, may do anything. `variables` configure the server."""

    def __init__(self, tools: Path, directory: Path, host: str = HOST, port: int = PORT, **variables: str) -> None:
        super().__init__(tools, directory, host, port, "reader")
        self.variables = variables

    def command(self) -> list[str]:
        # With CI set, it accepts a directory on the root file system, and allocates fewer buffers in advance.
        variables = {"MINIO_ROOT_USER": self.admin, "MINIO_ROOT_PASSWORD": SECRET + self.admin, "MINIO_UPDATE": "off",
                     "MINIO_BROWSER": "off", "CI": "true"} | self.variables
        return ["env", *(f"{name}={value}" for name, value in variables.items()),
                f"{self.tools}/bin/minio", "server", "--address", f"{self.host}:{self.port}", f"{self.directory}/data"]
