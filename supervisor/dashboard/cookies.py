"""The dashboard's cookies. Scripts cannot read them, and another site can make a browser send them only by a link.

Browsers share the cookies of a host among all its ports. So each name ends in a digest of the dashboard's key, and two
dashboards do not overwrite each other's cookies.
"""

import hashlib
import hmac
from typing import Final

from starlette.requests import Request
from starlette.responses import Response

DASHBOARD_ROOT_SCOPE_KEY: Final = "supervisor.top"
"""The key of the ASGI scope that has the root path of the whole dashboard."""


def read(request: Request, key: bytes, purpose: str) -> str:
    """The value of a cookie, or an empty text."""
    return request.cookies.get(_name(request, key, purpose), "")


def write(request: Request, response: Response, key: bytes, purpose: str, value: str, max_age_s: int | None) -> None:
    """Set a cookie. With a *max_age_s* of 0 the browser deletes it, and with None when it is closed."""
    response.set_cookie(
        _name(request, key, purpose),
        value,
        max_age=max_age_s,
        path=request.scope[DASHBOARD_ROOT_SCOPE_KEY] or "/",
        secure=request.url.scheme == "https",
        httponly=True,
        samesite="lax",
    )


def _name(request: Request, key: bytes, purpose: str) -> str:
    root = request.scope[DASHBOARD_ROOT_SCOPE_KEY]
    return f"supervisor_{purpose}_{hmac.new(key, f'cookie {root}'.encode(), hashlib.sha256).hexdigest()[:8]}"
