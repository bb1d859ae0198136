"""A port for a server stays free until the server listens on it."""

import socket
from pathlib import Path

from bench.tools import ports


def test_the_kernel_gives_no_such_port_to_an_outgoing_connection():
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    assert [port for port in (ports.free_port() for _ in range(10)) if first <= port <= last] == []


def test_a_port_is_given_out_once_although_nothing_listens_on_it(monkeypatch):
    monkeypatch.setattr(ports.random, "randrange", lambda _: 0)
    assert len({ports.free_port() for _ in range(3)}) == 3


def test_a_port_that_another_program_uses_is_passed_over(monkeypatch):
    monkeypatch.setattr(ports.random, "randrange", lambda _: 100)
    port = ports.free_port()
    with socket.create_server(("127.0.0.1", port)):
        ports._reservations.pop().close()
        assert ports.free_port() != port
