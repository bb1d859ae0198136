"""Protects against server-side request forgery (SSRF) when a job connects to an untrusted URL.

An untrusted URL must not give access to your internal network, so every IP address of its host must be public, or in a
network listed in WEBHOOK_ALLOW_NETWORKS.

Always true: the caller connects to an IP address that `resolve` returned, never to the host name, which could resolve
differently a moment later (DNS rebinding). If an IPv6 address embeds an IPv4 address, both are checked.
"""

import asyncio
import ipaddress
import os
import socket
from typing import Final

Address = ipaddress.IPv4Address | ipaddress.IPv6Address
Network = ipaddress.IPv4Network | ipaddress.IPv6Network

_MAX_ADDRESSES: Final = 3
_NAT64: Final = ipaddress.IPv6Network("64:ff9b::/96")


class Refused(Exception):
    """A host resolves to an IP address that is not allowed."""

    def __init__(self, host: str) -> None:
        super().__init__(
            f"{host} has an address that is not public; if webhooks may go there, "
            "name its network in WEBHOOK_ALLOW_NETWORKS"
        )


async def resolve(host: str, port: int) -> list[Address]:
    """Resolve *host*, check that all of its addresses are allowed, and return the first few.

    Raises:
        Refused: One of the addresses is not allowed.
        OSError: The name has no address, or the lookup failed.
    """
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except UnicodeError:
        raise OSError("not a host name") from None
    addresses = list(dict.fromkeys(ipaddress.ip_address(str(entry[4][0]).partition("%")[0]) for entry in found))
    allowed = allowed_networks()
    if not all(may_reach(address, allowed) for address in addresses):
        raise Refused(host)
    return addresses[:_MAX_ADDRESSES]


def may_reach(address: Address, allowed: list[Network]) -> bool:
    """Whether *address* is in an allowed network, or is public together with any IPv4 address that it embeds."""
    targets = [target for target in (address, _embedded_ipv4(address)) if target is not None]
    if any(target in network for target in targets for network in allowed):
        return True
    return all(target.is_global and not target.is_multicast for target in targets)


def allowed_networks() -> list[Network]:
    """The networks listed in WEBHOOK_ALLOW_NETWORKS."""
    words = os.environ.get("WEBHOOK_ALLOW_NETWORKS", "").replace(",", " ").split()
    try:
        return [ipaddress.ip_network(word) for word in words]
    except ValueError as error:
        raise RuntimeError(f"WEBHOOK_ALLOW_NETWORKS: {error}") from None


def _embedded_ipv4(address: Address) -> ipaddress.IPv4Address | None:
    """The IPv4 address inside an IPv6 one: mapped, 6to4, Teredo or NAT64."""
    if isinstance(address, ipaddress.IPv4Address):
        return None
    if address in _NAT64:
        return ipaddress.IPv4Address(int(address) & 0xFFFFFFFF)
    return address.ipv4_mapped or address.sixtofour or (address.teredo[1] if address.teredo else None)
