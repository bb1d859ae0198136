"""Renders a page as HTML or as JSON, both from the same data.

Always true: templates escape all text (autoescape is on), and only charts and `dotted` create markup. Control
characters, and characters that change the direction of text, are shown as escapes such as \\u202e. JSON is sent as
application/json, with < > & as escapes, so that no browser reads it as HTML.
"""

import hashlib
import json
import re
import unicodedata
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, is_dataclass
from datetime import UTC, date, datetime
from functools import cache
from typing import Any, Final
from urllib.parse import urlencode

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from supervisor.core.control.selection import CONDITIONS
from supervisor.core.db.schema import job_columns
from supervisor.core.runtime import formatting
from supervisor.core.runtime.formatting import indented_json
from supervisor.core.runtime.tracebacks import shorten_traceback
from supervisor.dashboard import backlog, cookies, csrf, form_records, plots, versions
from supervisor.dashboard.cookies import DASHBOARD_ROOT_SCOPE_KEY
from supervisor.dashboard.ranges import RANGES
from supervisor.dashboard.sparkline import spark

_DIRECTION_CHANGES: Final = re.compile("[\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]")
_WORD_STARTS: Final = re.compile(r"(?<=[._/])(?=[^\W_])")
_SHORT_NAME_CHARS: Final = 16
ADMIN_URL_SCOPE_KEY: Final = "supervisor.admin_url"
"""The key of the ASGI scope under which Django's view puts the URL of its admin site."""
_MAX_CALL_CHARS: Final = 200


@dataclass(frozen=True, slots=True)
class Page:
    """The content of a page.

    Attributes:
        template: The template for the HTML.
        title: The title of the page and of the browser's window.
        data: The data of the page. The JSON response contains exactly this.
        extra_context: Values that only the template needs.
        refresh_s: The browser reloads the page after this many seconds. None never reloads it.
        status: The HTTP status.
    """

    template: str
    title: str
    data: Mapping[str, Any]
    extra_context: Mapping[str, Any] = field(default_factory=dict)
    refresh_s: float | None = None
    status: int = 200


def dashboard_root_path(request: Request) -> str:
    """The root path of the whole dashboard. Among several databases, the pages of each have a root below it."""
    return str(request.scope[DASHBOARD_ROOT_SCOPE_KEY])


def wants_json(request: Request) -> bool:
    """Whether the request asks for JSON: its path ends in .json, or its Accept header prefers JSON to HTML."""
    if request.url.path.endswith(".json"):
        return True
    accept = request.headers.get("accept", "").lower()
    return "application/json" in accept and "text/html" not in accept


def as_json(data: Mapping[str, Any], status: int = 200) -> Response:
    """A response with *data* as a JSON document."""
    text = json.dumps(data, ensure_ascii=False, default=_json_default)
    for char in "<>&":
        text = text.replace(char, f"\\u{ord(char):04x}")
    # A lone surrogate cannot be encoded. PostgreSQL never stores one, but an address may contain one.
    return Response(text.encode("utf-8", "replace"), status, media_type="application/json")


def as_html(request: Request, page: Page, common: Mapping[str, Any], key: bytes) -> Response:
    """A response with *page* as HTML, and the cookie that its forms need."""
    cookie = csrf.form_cookie(request, key)
    root = str(request.scope.get("root_path", "")).rstrip("/")

    def href(path: str, **query: object) -> str:
        params = {name: value for name, value in query.items() if value is not None and value != ""}
        return root + path + (f"?{urlencode(params, doseq=True)}" if params else "")

    text = (
        environment()
        .get_template(page.template)
        .render(
            {
                "href": href,
                "top": dashboard_root_path(request),
                "admin_url": request.scope.get(ADMIN_URL_SCOPE_KEY),
                "template": page.template,
                "title": page.title,
                "refresh_s": page.refresh_s,
                "form_field": csrf.FIELD,
                "form_token": csrf.form_token(key, cookie),
                "refusal": None,
                "now": datetime.now(UTC),
                **common,
                **page.data,
                **page.extra_context,
                "submission": page.extra_context.get("submission") or form_records.new_id(),
            }
        )
    )
    response = HTMLResponse(text.encode("utf-8", "replace"), page.status)
    # Another site's form arrives without the cookie. A new one would make the forms of all open tabs fail.
    is_own = request.method == "GET" or csrf.is_own_form(request, key, {})
    if is_own and cookies.read(request, key, csrf.COOKIE) != cookie:
        cookies.write(request, response, key, csrf.COOKIE, cookie, None)
    return response


@cache
def environment() -> Environment:
    """The environment of the templates."""
    env = Environment(
        loader=PackageLoader("supervisor.dashboard"),
        autoescape=True,
        undefined=StrictUndefined,
        finalize=visible,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    env.filters.update(
        ago=formatting.ago,
        span=formatting.format_duration,
        size=formatting.size,
        first_line=formatting.first_line,
        traceback=shorten_traceback,
        backlog=backlog.format_backlog_size,
        duration=plots.duration,
        within=plots.within,
        ident=ident,
        dotted=dotted,
        pretty=pretty_json,
        as_call=as_call,
        stamp=stamp,
        iso=lambda at: at.astimezone(UTC).isoformat(timespec="milliseconds"),
    )
    env.globals.update(spark=spark, count=formatting.count, ranges=RANGES, conditions=CONDITIONS, versions=versions)
    env.globals.update(shown=lambda job: job_columns.added_column_texts(job if isinstance(job, dict) else asdict(job)))
    return env


def visible(value: object) -> object:
    """*value*, with escapes for control characters and for those that change the direction of text."""
    if not isinstance(value, str) or isinstance(value, Markup):
        return "" if value is None else value
    if value.isprintable() and value.isascii():
        return value
    text = "".join(
        char if char in "\n\t" or unicodedata.category(char) not in ("Cc", "Cs") else f"\\u{ord(char):04x}"
        for char in value
    )
    return _DIRECTION_CHANGES.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def dotted(name: str | None) -> object:
    """*name*, which the browser may wrap after its dots and underscores if it is long, and not within a word."""
    if name is None or len(name) <= _SHORT_NAME_CHARS:
        return name
    return Markup("<wbr>").join(_WORD_STARTS.split(str(visible(name))))


def ident(name: str) -> str:
    """A part of an element's id for any *name*. When rows change places, the focus stays with the row of its name."""
    return hashlib.sha256(name.encode()).hexdigest()[:16]


def pretty_json(value: object) -> str:
    """*value* as indented JSON."""
    try:
        return indented_json(value, default=_json_default)
    except RecursionError:
        return "(nested too deeply to show)"


def as_call(payload: object, kind: str) -> str | None:
    """The payload of a task as a call with JSON values: `receipt(122, lang="en")`. None if it is no short call."""
    if not isinstance(payload, dict) or payload.keys() != {"args", "kwargs"}:
        return None
    args, kwargs = payload["args"], payload["kwargs"]
    if not (isinstance(args, list) and isinstance(kwargs, dict) and all(map(str.isidentifier, kwargs))):
        return None
    encode = json.JSONEncoder(ensure_ascii=False, default=_json_default).encode
    try:
        arguments = ", ".join([*map(encode, args), *(f"{name}={encode(value)}" for name, value in kwargs.items())])
    except RecursionError:
        return None
    return f"{kind.rpartition('.')[2]}({arguments})" if len(arguments) <= _MAX_CALL_CHARS else None


def stamp(at: datetime | None) -> str:
    """A time in UTC, to the second."""
    return "-" if at is None else at.astimezone(UTC).strftime("%Y-%m-%d %H:%M:%S UTC")


def _json_default(value: object) -> object:
    if isinstance(value, datetime):
        return value.astimezone(UTC).isoformat()
    if isinstance(value, date):
        return value.isoformat()
    if is_dataclass(value) and not isinstance(value, type):
        return asdict(value)
    return str(value)
