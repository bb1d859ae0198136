"""Protection against forged forms: a command is accepted only from a form of the dashboard's own pages.

    page      sets a random cookie that scripts cannot read; its forms contain the cookie's signature
    command   the browser's headers must name our own site, and the signature must match the cookie

Another site can make a browser send the cookie, but it can read neither the cookie nor the signature. Programs that
send Authorization: Bearer need no signature, because no browser adds that header by itself.
"""

import hashlib
import hmac
import secrets
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from starlette.requests import Request

from supervisor.dashboard import cookies

COOKIE: Final = "form"
FIELD: Final = "form_token"
_COOKIE_LENGTH: Final = 32


def form_cookie(request: Request, key: bytes) -> str:
    """The request's cookie, or a new one."""
    cookie = cookies.read(request, key, COOKIE)
    return cookie if _well_formed(cookie) else secrets.token_hex(_COOKIE_LENGTH // 2)


def form_token(key: bytes, cookie: str) -> str:
    """The signature of *cookie*, for the forms of the page."""
    return hmac.new(key, f"form {cookie}".encode(), hashlib.sha256).hexdigest()


def site_refusal(request: Request) -> str | None:
    """Why a POST is refused whatever its token is. None unless its headers name another site."""
    # Browsers that send Sec-Fetch-Site have compared the sites themselves. Origin and Host are compared only without
    # it, because a proxy may have replaced the Host header.
    site = request.headers.get("sec-fetch-site")
    if site is not None and site != "same-origin":
        return "the command came from another site"
    origin, host = request.headers.get("origin"), request.headers.get("host", "")
    if site is None and origin is not None and urlsplit(origin).netloc.lower() != host.lower():
        return (
            f"the command came from {origin[:100]}, but the Host header names {host[:100]}: if both are the same site, "
            "its proxy must forward the Host header"
        )
    return None


def refusal(request: Request, key: bytes, form: Mapping[str, str]) -> str | None:
    """Why a POST is refused. None if it comes from a page of this dashboard."""
    if reason := site_refusal(request):
        return reason
    cookie = cookies.read(request, key, COOKIE)
    if not _well_formed(cookie):
        return "the command came without the page's cookie: load the page again"
    if not hmac.compare_digest(form.get(FIELD, "").encode(), form_token(key, cookie).encode()):
        return "the page is out of date: load it again"
    return None


def is_own_form(request: Request, key: bytes, form: Mapping[str, str]) -> bool:
    """Whether a POST comes from a page of this site, even if its token is no longer valid.

    Only such a form is offered again with a new token. Another site could otherwise choose what that page sends.
    """
    if site := request.headers.get("sec-fetch-site"):
        return site == "same-origin"
    if origin := request.headers.get("origin"):
        return urlsplit(origin).netloc.lower() == request.headers.get("host", "").lower()
    return refusal(request, key, form) is None


def _well_formed(cookie: str) -> bool:
    return len(cookie) == _COOKIE_LENGTH and all(char in "0123456789abcdef" for char in cookie)
