"""The kinds of image that the runs read, and the routes by which each reaches a reader."""

from typing import NamedTuple

NATIVE, INDEXED, UNINDEXED, HUB_MODEL, INDEXED_MODEL = KINDS = (
    "native image", "indexed OCI image", "unindexed OCI image", "Hub model", "indexed model")


class Route(NamedTuple):
    kind: str
    # Pulled by containerd and read through a container's snapshot. Otherwise `chunkctl mount` mounts it.
    is_container: bool = False

    @property
    def title(self) -> str:
        return self.kind + (" in containerd" if self.is_container else "")

    @property
    def is_lazy(self) -> bool:
        """Whether it is mounted before its data is downloaded."""
        return self.kind not in (UNINDEXED, HUB_MODEL)


MOUNTS = [Route(kind) for kind in KINDS]
ROUTES = MOUNTS + [Route(kind, is_container=True) for kind in (NATIVE, INDEXED, UNINDEXED)]
# containerd unpacks an OCI image itself when chunkd is unavailable. Such reads are verified, but cover no route.
UNPACKED = "unpacked by containerd"
TITLES = [route.title for route in ROUTES] + [UNPACKED]
