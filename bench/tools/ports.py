"""Ports for the servers that benches and tests start.

Time passes before a server listens on its port, and again when it restarts. In that time the kernel may give a port of
its ephemeral range to any outgoing connection. So these ports lie outside of that range.
"""

import atexit
import random
import socket
from pathlib import Path
from typing import Final

_LOWEST: Final = 10_000
_reservations: list[socket.socket] = []


def free_port() -> int:
    """Return a port of 127.0.0.1 that is free. No other caller on this machine gets it while this process lives."""
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    # Where the ephemeral range covers everything, a port inside of it has to do.
    ports: list[int] = [*range(_LOWEST, first), *range(last + 1, 2**16)] or [*range(first, last + 1)]
    start = random.randrange(len(ports))
    for port in ports[start:] + ports[:start]:
        if _reserve(port):
            return port
    raise OSError(f"all {len(ports)} ports from {ports[0]} to {ports[-1]} that servers may use are taken")


def _reserve(port: int) -> bool:
    # Only one socket can have an abstract name, and the kernel frees the name when the process ends.
    reservation = socket.socket(socket.AF_UNIX)
    try:
        reservation.bind(f"\0pg-supervisor-port-{port}")
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    atexit.register(reservation.close)
    return True
