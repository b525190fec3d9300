"""Nodes with containerd, and containerd as the kubelet sees it (gRPC on its socket)."""

import itertools
import os
import runpy
import types

import grpc

import rig
from rig import nodes
from rig.nodes import SCRIPTS

PODS = "runtime.v1.RuntimeService"
IMAGES = "runtime.v1.ImageService"


def load_messages():
    """Makes Python of the .proto file that the Swift code is made of too."""
    messages = os.path.join(rig.WORK, "messages")
    os.makedirs(messages)
    rig.run("protoc", f"--proto_path={rig.TOP}/Tests/Support/ContainerTestSupport/Protos", f"--python_out={messages}", "cri.proto")
    return types.SimpleNamespace(**runpy.run_path(f"{messages}/cri_pb2.py", run_name="cri_pb2"))


class Disk:
    """A new ext4 with a journal, as nodes have it. Without one, which the machine's own disk may not have, the kernel steps
    over each inode that was deleted in the last minutes, and mkdir(2) takes up to ten times as long after many deletions."""

    SIZE = 24 << 30

    def __init__(self, directory):
        self.directory = directory

    def __enter__(self):
        image = self.directory + ".img"
        self.unmount()  # what a run that was killed has left
        os.makedirs(self.directory, exist_ok=True)
        with open(image, "wb") as file:
            file.truncate(self.SIZE)
        try:
            rig.run("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
            device = rig.run("losetup", "--find", "--show", "--direct-io=on", image).strip()
        finally:
            os.remove(image)
        try:
            rig.run("mount", device, self.directory)
        finally:
            # Gone with its last user.
            rig.run("losetup", "--detach", device)
        return self

    def unmount(self):
        while os.path.ismount(self.directory):
            rig.run("umount", "--lazy", self.directory)

    def __exit__(self, *_):
        self.unmount()
        os.rmdir(self.directory)


class Containerd:
    """containerd of one node of a cluster that is up."""

    cri = None
    # Counts containers, over all: what one has printed stays in its log.
    names = itertools.count(1)

    def __init__(self, node, snapshotter):
        if Containerd.cri is None:
            Containerd.cri = load_messages()
        self.node = node
        self.directory = f"{nodes.DIRECTORY}/n{node}/containerd"
        rig.run(f"{SCRIPTS}/containerd", "start", node, snapshotter, timeout=60)
        # By default, gRPC reuses its connection to an earlier containerd with the same socket path.
        self.channel = grpc.insecure_channel(f"unix:{self.directory}/containerd.sock", [("grpc.use_local_subchannel_pool", 1)])
        self.pod_config = self.cri.PodSandboxConfig(
            metadata={"name": f"pod-{node}", "uid": f"pod-{node}", "namespace": "default"},
            log_directory=self.directory + "/logs",
            linux={"security_context": {"namespace_options": {"network": self.cri.NODE}}})
        self.pod = self.call(PODS, "RunPodSandbox", config=self.pod_config).pod_sandbox_id

    def call(self, service, method, **fields):
        """A call of one of the services; its answer."""
        send = self.channel.unary_unary(f"/{service}/{method}", response_deserializer=getattr(self.cri, method + "Response").FromString,
                                        request_serializer=lambda message: message.SerializeToString())
        return send(getattr(self.cri, method + "Request")(**fields), timeout=300)
