"""The hosts that keep one session per connection, even though they report a pid other than the session's.

We detect a pooler in transaction mode by that mismatch. But session-mode poolers and the proxies of managed databases
also report their own pid. No query can tell them apart, because an idle pooler hands out the same session every time.
So the user lists such hosts in SUPERVISOR_DIRECT_HOSTS.
"""

import os
import re
from collections.abc import Iterable

# The listed hosts.
# Read the variable directly, because an application that only waits for results never loads the settings.
_named: set[str] = set(re.findall(r"""[^\s,'"\[\]]+""", os.environ.get("SUPERVISOR_DIRECT_HOSTS", "").lower()))


def set_hosts(hosts: Iterable[str]) -> None:
    """Let *hosts* count as direct in this process. Each is a name, or a name with `:port`."""
    _named.clear()
    _named.update(host.lower() for host in hosts)


def is_listed(host: str, port: int) -> bool:
    return not _named.isdisjoint((host.lower(), f"{host.lower()}:{port}"))
