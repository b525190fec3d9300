"""Three nodes, SeaweedFS or MinIO, and the proxy through which the nodes reach it."""

import contextlib
import os
import random
import re
import threading

import rig
from models.support import MIB, post
from rig.bucket_store import PORT, SECRET, MinIO, SeaweedFS, key
from rig.hub_cluster import HOST, Cluster
from rig.stand_ins.bucket_front import BucketFront

FRONT_PORT = 9000
ENDPOINT = f"http://{HOST}:{FRONT_PORT}"
BUCKETS = ["models", "versioned", "public"]
USERS = {"reader": ["Read", "List"], "other": ["Read:public", "List:public"], "nolist": ["Read"], "noread": ["List"],
         "anonymous": ["Read:public", "List:public"]}
READER = key("reader")
# What proves access to a few files.
SAMPLES = 128 << 10
ROLE, TOKEN = "arn:aws:iam::111122223333:role/models", f"{SECRET}IdentityToken"


class Scene(Cluster):
    def __init__(self, tools, has_indexer, is_minio=False):
        """With MinIO there is a fourth node."""
        super().__init__(4 if is_minio else 3, f"log.level: debug\ns3.endpoints: [{ENDPOINT!r}]")
        self.store = MinIO(tools, self.directory / "store") if is_minio else SeaweedFS(tools, self.directory / "store", USERS)
        self.tools, self.has_indexer, self.node = tools, has_indexer, self.nodes[0]

    def __enter__(self):
        super().__enter__()
        try:
            self.enter_context(self.store)
            self.front = self.enter_context(contextlib.closing(BucketFront((HOST, FRONT_PORT), f"{HOST}:{PORT}", tuple(READER.values()))))
            for bucket in BUCKETS:
                self.store.client.create_bucket(Bucket=bucket)
            self.store.client.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
            if self.has_indexer:
                for node in self.nodes:
                    node.configure(f"indexer.caFile: {node.directory}/tls/ca.crt")
                self.start_indexer()
        except BaseException:
            self.close()
            raise
        return self

    def begin(self, name):
        self.random = random.Random(f"{rig.SEED} {name}")
        self.scratch = self.directory / f"scratch{next(self.counter)}"
        self.scratch.mkdir()
        self.bucket, self.prefix = "models", f"team/m{next(self.counter)}"
        self.front.reset()
        self.front.trusts = lambda role, token: (role, token) == (ROLE, TOKEN)

    @property
    def reference(self):
        return f"s3://{self.bucket}/{self.prefix}"

    def logs(self):
        return sorted([*self.directory.glob("indexer.log"), *self.directory.glob("n[0-9]/*.log")])

    def weights(self, mebibytes):
        return self.random.randbytes(mebibytes * MIB + self.random.randrange(1, 4096))

    def model(self, mebibytes=2):
        return {"config.json": self.random.randbytes(100), "model.safetensors": self.weights(mebibytes)}

    def put(self, files, **arguments):
        for path, content in files.items():
            source = self.scratch / f"upload{next(self.counter)}"
            source.write_bytes(content)
            self.store.upload(self.bucket, f"{self.prefix}/{path}", source, **arguments)
        return files

    def delete(self, path):
        self.store.client.delete_object(Bucket=self.bucket, Key=f"{self.prefix}/{path}")

    def refusal(self, pattern, reference=None, *options, **variables):
        """A mount must fail with a message that matches, and has no secret."""
        target = self.node.mount_point()
        result = self.node.attempt("mount", *options, reference or self.reference, target, **variables)
        message = result.stderr.decode()
        assert result.returncode in (1, 2) and not os.path.ismount(target), f"status {result.returncode}: {message}"
        assert re.search(pattern, message) and SECRET not in message, message

    def volume(self, variables=None, node=None):
        """The reply to the CSI driver's request."""
        return post(node or self.node, "volumes", {"reference": self.reference} | ({"credentials": {"s3": variables}} if variables else {}))

    def once_at(self, offset, action):
        """Runs an action before the first large range at or beyond an offset is served. Later ranges wait for it."""
        lock, pending = threading.Lock(), [action]

        def before(request):
            if request.method == "GET" and request.start >= offset and "if-match" in request.headers:
                with lock:
                    while pending:
                        pending.pop()()

        self.front.faults.before = before
        return pending

    def make_holder(self, holder):
        tls = holder.directory / "tls"
        rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", self.directory / "pki", f"node-{holder.number}",
                "--holder", "--out", tls, "--force")
        rig.run("chown", "-R", "chunkd", tls)
        holder.configure("cluster.retain: 1GiB")
        for node in self.nodes:
            node.configure("cluster.trustHolders: true")
        self.restart(*self.nodes)
