"""An environment for each peer, made on demand under .venv-peers: a virtual environment, or a folder of npm.

Always true: the first use installs the newest releases of a peer's packages, and later runs reuse them. To get newer
ones, run `rm -r .venv-peers`.
"""

import json
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Final

from bench.peers.registry import Peer
from bench.tools.report import Say
from bench.tools.workload import NOTHING, Workload

ROOT: Final = Path(__file__).resolve().parents[2]
HOME: Final = ROOT / ".venv-peers"
# The Node version that the peers need. If the one on the path is older, Node is installed from npm.
_NODE: Final = 26
_INSTALL_TIMEOUT_S: Final = 300


class PeerMissing(Exception):
    """A peer cannot run on this machine. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Installed:
    """How to start a peer's program, and which release it is."""

    peer: Peer
    command: tuple[str, ...]
    version: str
    workload: Workload = NOTHING

    @property
    def env(self) -> dict[str, str]:
        """The environment of its processes."""
        kept = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "PG"))}
        return {**kept, **self.workload.env, "PEER_HOME": str(HOME / self.peer.name), "NODE_ENV": "production"}


def install(peer: Peer, say: Say) -> Installed:
    """Make sure that *peer* is installed.

    Raises:
        PeerMissing: it cannot be installed.
    """
    if peer.kind == "here":
        return Installed(peer, (sys.executable, "-m", f"bench.peers.{peer.program}"), _own_version(peer))
    home = HOME / peer.name
    ready = home / "ready"
    if not ready.exists() or tuple(ready.read_text().split()) != peer.packages:
        say(f"installing {peer.name}")
        shutil.rmtree(home, ignore_errors=True)
        home.mkdir(parents=True)
        if peer.kind == "python":
            _python(peer, home)
        else:
            _node(peer, home)
        ready.write_text(" ".join(peer.packages))
    if peer.kind == "python":
        python = home / "bin" / "python"
        asked = f"import importlib.metadata as m; print(m.version({peer.packages[0]!r}))"
        found = _run([str(python), "-c", asked], home).strip()
        return Installed(peer, (str(python), "-m", f"bench.peers.{peer.program}"), found)
    found = str(json.loads((home / "node_modules" / peer.packages[0] / "package.json").read_text())["version"])
    return Installed(peer, (_node_program(home), str(ROOT / "bench" / "peers" / peer.program)), found)


def _own_version(peer: Peer) -> str:
    try:
        return version("asyncpg") if peer.name == "bare" else version("psycopg")
    except PackageNotFoundError:
        raise PeerMissing(f"{peer.name} needs asyncpg: pip install '.[bench]'") from None


def _python(peer: Peer, home: Path) -> None:
    _run([sys.executable, "-m", "venv", str(home)], ROOT)
    _run([str(home / "bin" / "python"), "-m", "pip", "install", "--quiet", "--no-input", *peer.packages], home)


def _node(peer: Peer, home: Path) -> None:
    npm = shutil.which("npm")
    if npm is None:
        raise PeerMissing(f"{peer.name} needs npm: apt install npm")
    packages = [f"{package}@latest" for package in peer.packages]
    if _node_version("node") < (_NODE,):
        arch = {"x86_64": "x64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
        packages.append(f"node-linux-{arch}@{_NODE}")
    (home / "package.json").write_text('{"private": true}')
    _run([npm, "install", "--no-audit", "--no-fund", "--loglevel=error", *packages], home)


def _node_program(home: Path) -> str:
    brought = [*home.glob("node_modules/node-linux-*/bin/node")]
    return str(brought[0]) if brought else str(shutil.which("node"))


def _node_version(node: str) -> tuple[int, ...]:
    if shutil.which(node) is None:
        return (0, 0)
    output = subprocess.run([node, "--version"], capture_output=True, text=True, check=False).stdout
    found = re.match(r"v(\d+)\.(\d+)", output)
    return (int(found[1]), int(found[2])) if found else (0, 0)


def _run(command: Sequence[str], place: Path) -> str:
    try:
        done = subprocess.run(
            command, cwd=place, capture_output=True, text=True, timeout=_INSTALL_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise PeerMissing(f"{command[0]} did not end within {_INSTALL_TIMEOUT_S} s") from None
    if done.returncode != 0:
        output = (done.stderr or done.stdout).strip()
        raise PeerMissing(f"{' '.join(command[:4])} ... failed: {output[-400:]}")
    return done.stdout
