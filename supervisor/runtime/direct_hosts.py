"""The hosts at which a connection keeps its session, although they report another process id than the session's.

A pooler in transaction mode is recognised by that id. But poolers in session mode, and proxies of managed databases,
also report one of their own. No statement tells them apart: a pooler that has little to do lends the same session every
time. So the user names them, in SUPERVISOR_DIRECT_HOSTS.
"""

import os
import re
from collections.abc import Iterable

# An application that only waits for results reads no settings.
_named: set[str] = set(re.findall(r"""[^\s,'"\[\]]+""", os.environ.get("SUPERVISOR_DIRECT_HOSTS", "").lower()))


def use(hosts: Iterable[str]) -> None:
    """Let *hosts* count as direct in this process. Each is a name, or a name with `:port`."""
    _named.clear()
    _named.update(host.lower() for host in hosts)


def has(host: str, port: int) -> bool:
    """Whether this host was named."""
    return not _named.isdisjoint((host.lower(), f"{host.lower()}:{port}"))
