"""The image's HEALTHCHECK: exit code 0 once the service has been ready, and from then on while its loop turns.

    python -IS livez.py               the service, a relay, a consumer
    python -IS livez.py 9180 /login   the dashboard: a page that needs no login

    starting   /livez answers, /readyz says "starting"   not healthy yet: `docker compose up --wait` waits, or fails
    later      /livez answers, whatever /readyz says     healthy

With SUPERVISOR_HEALTH_PORT=off there is no page to ask, and the container is healthy while it runs. With `auto` the
port is in the file that the service keeps in its run directory.

It uses plain sockets, so that a check every few seconds costs no more than the start of an interpreter.

Always true: a container that has been ready stays healthy while the database is unreachable. Some platforms replace
unhealthy containers, but a new one could not reach the database either.
"""

import json
import os
import socket
import sys
from pathlib import Path

PATIENCE_S = 2.0
DEFAULT_PORT = "9090"
NO_PAGE = ("off", "none", "0")


def ask(host: str, port: int, path: str) -> tuple[bool, str]:
    """Whether the answer is 200, and its text."""
    with socket.create_connection((host, port), PATIENCE_S) as connection:
        connection.settimeout(PATIENCE_S)
        connection.sendall(f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        answer = b""
        while piece := connection.recv(4096):
            answer += piece
    head, _, body = answer.partition(b"\r\n\r\n")
    return head.split(b" ")[1:2] == [b"200"], body.decode(errors="replace").strip()


def chosen_port() -> str:
    """The port that the service chose for `auto`. Raises OSError if it has not written its run file."""
    run_files = sorted(Path(os.environ.get("SUPERVISOR_RUN_DIR", "")).glob("parent-*.json"), key=os.path.getmtime)
    if not run_files:
        raise OSError("no service has written its port to SUPERVISOR_RUN_DIR: give SUPERVISOR_HEALTH_PORT a number")
    return str(json.loads(run_files[-1].read_text())["health_port"])


def main() -> int:
    """Ask on loopback, whatever address the service listens on."""
    port = sys.argv[1] if len(sys.argv) > 1 else os.environ.get("SUPERVISOR_HEALTH_PORT", "").strip().lower()
    port = port or DEFAULT_PORT
    if port in NO_PAGE:
        print("SUPERVISOR_HEALTH_PORT is off: there is no page to ask")
        return 0
    host = os.environ.get("SUPERVISOR_HEALTH_HOST", "")
    host = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)  # noqa: S104 - only compared
    try:
        port = chosen_port() if port == "auto" else port
        ok, text = ask(host, int(port), sys.argv[2] if len(sys.argv) > 2 else "/livez")
        if ok and len(sys.argv) <= 2:
            ready, readiness = ask(host, int(port), "/readyz")
            if not ready and json.loads(readiness)["state"] == "starting":
                ok, text = False, readiness
    except (OSError, ValueError, KeyError) as error:
        ok, text = False, f"no answer from {host} port {port}: {error!r}"
    print(text[:400])
    return 0 if ok else 1


if __name__ == "__main__":
    sys.exit(main())
