"""Checks each request before any page: its Host header, and who sends it.

    loopback, no token     every user of this machine; the Host header must name it, against DNS rebinding
    token                  Authorization: Bearer, or the login form, which sets a signed cookie
    user and password      basic authentication; if a token is set too, either is enough
    guarded elsewhere      the application in which the dashboard is mounted does the check

The cookie contains the time at which it expires. It is signed with a key made from the secrets. So no session is
stored, every process of the dashboard accepts the cookie, and changing a secret ends all sessions.

Always true: secrets are compared in constant time, and a refusal does not say what was wrong.

Elsewhere: forged forms (csrf.py).
"""

import base64
import binascii
import hashlib
import hmac
import time
from typing import Final

from starlette.requests import Request

from supervisor.core.settings import Settings, is_loopback
from supervisor.dashboard import cookies

COOKIE: Final = "session"
SESSION_S: Final = 12 * 3600


class AccessGuard:
    """Decides, from the settings, which requests are answered."""

    def __init__(self, settings: Settings, database_url: str, *, guarded_elsewhere: bool) -> None:
        self._token = None if settings.dashboard_token is None else settings.dashboard_token.get_secret_value()
        self._user = settings.dashboard_user
        self._password = None if settings.dashboard_password is None else settings.dashboard_password.get_secret_value()
        self._hosts = {host.lower() for host in (*settings.dashboard_allowed_hosts, settings.dashboard_host)}
        self._guarded_elsewhere = guarded_elsewhere
        # Made from the secrets, so that every process of the dashboard has the same key, also after a restart.
        secrets = ("pg-supervisor dashboard", self._token or "", self._user or "", self._password or "", database_url)
        self.key: bytes = hashlib.sha256("\0".join(secrets).encode()).digest()

    @property
    def is_open(self) -> bool:
        """Whether the dashboard answers without a token or a password."""
        return self._guarded_elsewhere or not (self._token or self._password)

    @property
    def has_login(self) -> bool:
        """Whether there is a login page, which asks for the token."""
        return self._token is not None and not self._guarded_elsewhere

    @property
    def challenge(self) -> str:
        """The WWW-Authenticate header for a refused request."""
        return 'Basic realm="supervisor", charset="UTF-8"' if self._password else 'Bearer realm="supervisor"'

    def is_allowed_host(self, request: Request) -> bool:
        """Whether the Host header names this dashboard.

        This matters only if the dashboard is open: otherwise another site could point its own host name at this
        machine, and its scripts could then read the pages.
        """
        if not self.is_open or self._guarded_elsewhere:
            return True
        name = request.headers.get("host", "")
        name = name.partition("]")[0] + "]" if name.startswith("[") else name.partition(":")[0]
        return name.lower() in self._hosts or is_loopback(name)

    def is_authenticated(self, request: Request) -> bool:
        """Whether the sender of the request may see the dashboard."""
        return self.is_open or self.has_logged_in(request)

    def has_logged_in(self, request: Request) -> bool:
        """Whether the sender has shown the dashboard's own token or password."""
        return self.has_valid_header(request) or self._has_valid_cookie(request)

    def has_valid_header(self, request: Request) -> bool:
        """Whether the request has a valid Authorization header."""
        scheme, _, credentials = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer":
            return self.is_token(credentials.strip())
        return scheme.lower() == "basic" and self._is_valid_basic_auth(credentials.strip())

    def has_valid_bearer(self, request: Request) -> bool:
        """Whether the request has a valid bearer token. Browsers never add one, so another site cannot forge it."""
        return request.headers.get("authorization", "").lower().startswith("bearer ") and self.has_valid_header(request)

    def is_token(self, candidate: str) -> bool:
        """Whether *candidate* is the token."""
        return self._token is not None and _secrets_equal(candidate, self._token)

    def _is_valid_basic_auth(self, encoded: str) -> bool:
        if self._user is None or self._password is None:
            return False
        try:
            user, _, password = base64.b64decode(encoded, validate=True).decode().partition(":")
        except binascii.Error, ValueError:
            return False
        user_matches = _secrets_equal(user, self._user)
        return _secrets_equal(password, self._password) and user_matches

    # ---- the cookie

    def new_cookie(self) -> str:
        """A cookie that is valid for SESSION_S seconds."""
        expires_at = str(int(time.time()) + SESSION_S)
        return f"{expires_at}.{self._sign(expires_at)}"

    def _has_valid_cookie(self, request: Request) -> bool:
        expires_at, _, signature = cookies.read(request, self.key, COOKIE).partition(".")
        if not (self.has_login and expires_at.isascii() and expires_at.isdigit() and len(expires_at) < 20):
            return False
        return (
            hmac.compare_digest(signature.encode(), self._sign(expires_at).encode()) and int(expires_at) > time.time()
        )

    def _sign(self, expires_at: str) -> str:
        return hmac.new(self.key, f"session {expires_at}".encode(), hashlib.sha256).hexdigest()


def _secrets_equal(candidate: str, expected: str) -> bool:
    """Whether two secrets are equal. The time this takes does not depend on how many characters are."""
    return hmac.compare_digest(hashlib.sha256(candidate.encode()).digest(), hashlib.sha256(expected.encode()).digest())
