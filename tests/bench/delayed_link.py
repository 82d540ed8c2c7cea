"""Delays the packets of one host, on kernels without netem too.

The host's cable ends at a bridge of its own. Two TAP devices connect that to the network's bridge, and a thread passes
their frames on late. So TCP sees a real round trip.
"""

from __future__ import annotations

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rig.network import Host, ip

TUNSETIFF = 0x400454CA
IFF_TAP_WITHOUT_HEADER = 0x1002
FRAME_BYTES_MAX = 2048
#: The thread sleeps at least this long, so that it handles many frames each time it wakes.
TICK_SECONDS = 0.0005


def open_tap(name: str, namespace: str, bridge: str) -> int:
    """Creates a TAP device, and attaches it to a bridge of a namespace. It lasts until it is closed."""
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_WITHOUT_HEADER))
    ip("link", "set", name, "netns", namespace)
    ip("-n", namespace, "link", "set", name, "txqueuelen", "20000", "master", bridge, "up")
    return tap


def relay(near: int, far: int, delay: float, stop: threading.Event) -> None:
    waiting: deque[tuple[float, int, bytes]] = deque()
    while not stop.is_set():
        if waiting:
            time.sleep(TICK_SECONDS)
        else:
            select.select([near, far], [], [], 0.1)

        now = time.monotonic()
        for source, target in ((near, far), (far, near)):
            with suppress(BlockingIOError):
                while True:
                    waiting.append((now + delay, target, os.read(source, FRAME_BYTES_MAX)))

        while waiting and waiting[0][0] <= now:
            _, target, frame = waiting.popleft()
            os.write(target, frame)


@contextmanager
def delayed(host: Host, round_trip_ms: float) -> Iterator[None]:
    """Inside the block, a round trip between the host and any other takes this much longer."""
    namespace = host.network.bridge
    ip("-n", namespace, "link", "add", "br1", "up", "type", "bridge", "stp_state", "0", "forward_delay", "0")

    # The devices are created on the host, so that the machine's own network never has them.
    with host.entered():
        near = open_tap("near", namespace, "br0")
        far = open_tap("far", namespace, "br1")

    stop = threading.Event()
    thread = threading.Thread(target=relay, args=(near, far, round_trip_ms / 2_000, stop))
    thread.start()
    try:
        ip("-n", namespace, "link", "set", host.port, "master", "br1")
        yield
    finally:
        stop.set()
        thread.join()
        ip("-n", namespace, "link", "set", host.port, "master", "br0")
        ip("-n", namespace, "link", "del", "br1")
        os.close(near)
        os.close(far)
