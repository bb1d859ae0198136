"""Takes the answer to a form to the page that the browser opens next, in a signed cookie which that page deletes.

Always true: the answer is shown once. A reload, a bookmark or the live refresh of another tab does not show it.
"""

import base64
import hashlib
import hmac
import json
from typing import Any, Final

from starlette.requests import Request
from starlette.responses import Response

from supervisor.dashboard import cookies

_COOKIE: Final = "answer"
_MAX_AGE_S: Final = 60
_MAX_CHARS: Final = 700  # a cookie has at most 4,096 bytes
_REFRESH_HEADER: Final = "x-live-refresh"  # static/live.js sends it


def leave(request: Request, response: Response, key: bytes, text: str, *, good: bool) -> None:
    """Have the next page show *text*."""
    text = text if len(text) <= _MAX_CHARS else text[:_MAX_CHARS] + "…"
    content = json.dumps({"text": text, "good": good}, ensure_ascii=False).encode(errors="replace")
    value = base64.urlsafe_b64encode(content).decode().rstrip("=")
    cookies.write(request, response, key, _COOKIE, f"{value}.{_sign(key, value)}", _MAX_AGE_S)


def read(request: Request, key: bytes) -> dict[str, Any] | None:
    """The answer that the page of *request* should show, if any."""
    value, _, signature = cookies.read(request, key, _COOKIE).partition(".")
    is_page = request.method == "GET" and _REFRESH_HEADER not in request.headers
    if not (is_page and hmac.compare_digest(signature.encode(), _sign(key, value).encode())):
        return None
    return dict(json.loads(base64.urlsafe_b64decode(value + "==")))


def clear(request: Request, response: Response, key: bytes) -> None:
    """Note that *response* shows the answer."""
    cookies.write(request, response, key, _COOKIE, "", 0)


def _sign(key: bytes, value: str) -> str:
    return hmac.new(key, f"answer {value}".encode(), hashlib.sha256).hexdigest()
