"""Renews the password of an address that was copied from a Django backend, which may sign one for each connection.

    a new connection --> a thread asks the backend (django/tokens.py) --> `read` has the new token
                            '--fails, or is slow--> it has the last one

Always true: a token is fetched in a thread of its own, and connections that open together share it. Waiting for it has
a limit. No token is written to a file or a log.

Elsewhere: which addresses were copied (address_setting.py); connecting (core/db/connections/server_choice.py).
"""

import asyncio
import threading
import time
from collections import deque
from concurrent.futures import Future, wait
from contextlib import suppress
from importlib import import_module
from typing import Final, cast

from supervisor.core.runtime import secrets
from supervisor.core.runtime.address_setting import signer_of
from supervisor.core.runtime.log import LogThrottle, get_logger

_FIRST_WAIT_S: Final = 15.0
"""A new process may have to import Django and a cloud's client, and the token that it was given may be old."""
_WAIT_S: Final = 3.0
_REUSE_S: Final = 3.0
"""While connections fail, a token is reused for this long, so that an outage does not flood its provider."""
_GIVE_UP_S: Final = 30.0
"""After this time, a fetch that hangs no longer keeps another from starting."""
_MASKED_TOKENS: Final = 20  # each of them slows every line of the log down

log = get_logger("database")


class TokenSource(secrets.Source):
    """The address *first* of Django's database *alias*, with its latest token."""

    def __init__(self, alias: str, first: str) -> None:
        super().__init__(f"Django's DATABASES[{alias!r}]", first, str)
        self._alias = alias
        self._recent: deque[secrets.CheckedAddress] = deque()
        self._fetch: Future[None] | None = None
        self._wait_until = self._fetched_at = self._reuse_until = 0.0
        self._log_throttle = LogThrottle(60.0)

    def read(self) -> secrets.CheckedAddress:
        """The address with the last token that was fetched."""
        return self._last_valid

    def renew(self) -> None:
        """Fetch a token, and wait for it."""
        fetch = self._begin_fetch()
        wait([fetch], max(0.0, self._wait_until - time.monotonic()))
        self._warn_if_late(fetch)

    async def renew_async(self) -> None:
        """Do what `renew` does, without blocking the event loop."""
        fetch = self._begin_fetch()
        with suppress(TimeoutError):
            async with asyncio.timeout(self._wait_until - time.monotonic()):
                await asyncio.wrap_future(fetch)
        self._warn_if_late(fetch)

    def note_failed_connection(self) -> None:
        """Let the next attempts use the same token."""
        self._reuse_until = self._fetched_at + _REUSE_S

    def _begin_fetch(self) -> Future[None]:
        now, current = time.monotonic(), self._fetch
        if current is not None and now < (self._reuse_until if current.done() else self._wait_until + _GIVE_UP_S):
            return current
        fetch: Future[None] = Future()
        fetch.set_running_or_notify_cancel()  # a caller that stops waiting must not cancel it for the others
        self._wait_until = now + (_FIRST_WAIT_S if current is None else _WAIT_S)
        self._fetch, self._fetched_at = fetch, now
        try:
            threading.Thread(target=self._run_fetch, args=(fetch,), name="supervisor-token", daemon=True).start()
        except (RuntimeError, MemoryError) as error:
            self._warn(repr(error))
            fetch.set_result(None)
        return fetch

    def _run_fetch(self, fetch: Future[None]) -> None:
        try:
            self.adopt(import_module("supervisor.django.tokens").with_new_token(self._alias, self.initial_url))
        except Exception as error:  # the backend is the user's code
            self._warn(repr(error))
        finally:
            fetch.set_result(None)

    def adopt(self, text: str) -> None:
        """Make the address *text* the latest one. Raises ValueError."""
        address = secrets.parse(text)
        secrets.remember(address)
        self._last_valid = address
        if address.text != self.initial_url and address not in self._recent:
            self._recent.append(address)
        if len(self._recent) > _MASKED_TOKENS:
            secrets.forget(self._recent.popleft(), keep=address)

    def _warn_if_late(self, fetch: Future[None]) -> None:
        if not fetch.done():
            self._warn("the backend has not answered in time")

    def _warn(self, reason: str) -> None:
        self._log_throttle.emit(
            log.warning, "token.not_fetched", source=self.path, reason=reason, did="connecting with the last token"
        )


def follow_backend(alias: str, address: str) -> TokenSource:
    """From now on, let each connection to *address* get its password from the backend of Django's database *alias*."""
    return cast(TokenSource, secrets.add_source(TokenSource(alias, address)))


def follow_signer(address: str) -> None:
    """Follow the backend that has signed the password in *address*, if one has."""
    if alias := signer_of(address):
        follow_backend(alias, address)
