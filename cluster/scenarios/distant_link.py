"""Forwards frames between two tap devices, late and not all of them: TAP TAP ROUND-TRIP-MILLISECONDS PERCENT.

Not every kernel has netem.
"""

import collections
import contextlib
import fcntl
import os
import random
import select
import struct
import sys
import time

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000
# Frames that wait, in both directions together. Further ones are dropped, as by a router.
QUEUE = 8192


def attach(name: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def main() -> None:
    one, other = attach(sys.argv[1]), attach(sys.argv[2])
    delay, loss = int(sys.argv[3]) / 2000, int(sys.argv[4]) / 100
    losses = random.Random(1)
    waiting: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        for tap in select.select([one, other], [], [], max(0, waiting[0][0] - time.monotonic()) if waiting else None)[0]:
            frame = os.read(tap, 65536)
            if losses.random() >= loss and len(waiting) < QUEUE:
                waiting.append((time.monotonic() + delay, other if tap == one else one, frame))
        while waiting and waiting[0][0] <= time.monotonic():
            with contextlib.suppress(OSError):
                os.write(*waiting.popleft()[1:])


if __name__ == "__main__":
    main()
