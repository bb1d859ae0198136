"""Reads the forms that browsers send. They must be urlencoded and small."""

from typing import Final
from urllib.parse import parse_qsl

from starlette.requests import Request

from supervisor.dashboard.error_pages import RequestRefused

_MAX_BYTES: Final = 256 * 1024
_MAX_FIELDS: Final = 1_000


async def read(request: Request) -> list[tuple[str, str]]:
    """The fields of a form, in order. Raises RequestRefused if the form is too large or not urlencoded."""
    content_type = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if content_type not in ("", "application/x-www-form-urlencoded"):
        raise RequestRefused(400, "Send a form: application/x-www-form-urlencoded.")
    body = b""
    async for chunk in request.stream():
        body += chunk
        if len(body) > _MAX_BYTES:
            raise RequestRefused(400, f"The form is larger than {_MAX_BYTES // 1024} KiB.")
    try:
        return parse_qsl(body.decode("utf-8"), keep_blank_values=True, errors="strict", max_num_fields=_MAX_FIELDS)
    except ValueError:
        raise RequestRefused(400, "The form cannot be read.") from None
