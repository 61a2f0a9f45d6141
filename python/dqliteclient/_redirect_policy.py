"""Policies for addresses that a node reports, such as that of the leader."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable
from typing import TypeAlias

from dqlite.aio._discovery.dial_bridge import check_redirect
from dqlite.aio._executor import Executor
from dqliteclient._validate import parse_address

RedirectPolicy: TypeAlias = Callable[[str], bool]
"""Receives ``host:port`` and returns True if the client may connect to it."""


def allowlist_policy(addresses: Iterable[str]) -> RedirectPolicy:
    """Accept only these addresses; the spelling does not matter."""
    allowed = frozenset(parse_address(address) for address in addresses)
    return lambda address: _parsed(address) in allowed


def default_safe_redirect_policy(
    *, include_rfc1918: bool = True, include_loopback: bool = False
) -> RedirectPolicy:
    """Reject link-local IP addresses, and private and loopback ones unless included.

    Host names are accepted.
    """

    def policy(address: str) -> bool:
        parsed = _parsed(address)
        if parsed is None:
            return False
        try:
            ip = ipaddress.ip_address(parsed[0].partition("%")[0])
        except ValueError:
            return True
        if isinstance(ip, ipaddress.IPv6Address):
            ip = ip.ipv4_mapped or ip.sixtofour or (ip.teredo[1] if ip.teredo else ip)
        if ip.is_loopback:
            return include_loopback
        return not ip.is_link_local and (include_rfc1918 or not ip.is_private)

    return policy


def _parsed(address: str) -> tuple[str, int] | None:
    try:
        return parse_address(address)
    except ValueError:
        return None


async def check_leader(policy: RedirectPolicy | None, executor: Executor) -> None:
    """Ask the policy about the node of a new session, which may be a node of the store."""
    if executor.session is not None:
        check_redirect(policy, executor.session.address)
