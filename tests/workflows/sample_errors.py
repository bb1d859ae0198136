"""Errors of real libraries and of odd classes, each with what a handler might read from it."""

import dataclasses
import enum
import io
import json
import ssl
import subprocess
import urllib.error
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from http.client import parse_headers
from pathlib import Path
from uuid import UUID
from zoneinfo import ZoneInfo

import asyncpg
import httpx
import pydantic
import pydantic_core
import sqlalchemy
from django.core.exceptions import ValidationError
from pydantic_ai import exceptions as ai

from supervisor import errors
from supervisor.core.model.outcome import Cancel, InDoubt, Retry, Snooze, Unavailable

SECRET = "hunter2hunter2"


class Colour(enum.Enum):
    RED = 1


@dataclasses.dataclass(frozen=True, slots=True)
class Money:
    amount: Decimal
    colour: Colour


@dataclasses.dataclass(frozen=True)
class Frozen(Exception):
    price: Money


class Declined(Exception):
    __slots__ = ("__hidden", "code", "never_set")

    def __init__(self, order, *, code):
        super().__init__()
        self.order, self.code, self.__hidden = order, code, None

    def __str__(self):
        return f"{self.order} declined: {self.code} {self.__hidden}"


class Both(ValueError, OSError):
    pass


class Order:
    def __init__(self):
        self.id, self.api_key, self._private = 7, SECRET, SECRET

    def __str__(self):
        return f"order {self.id}"

    def total(self):
        return 1


class Form(pydantic.BaseModel):
    age: int = pydantic.Field(gt=0)
    name: str = ""
    tags: list[str] = []

    @pydantic.field_validator("name")
    @classmethod
    def known(cls, name):
        if name == "custom":
            raise pydantic_core.PydanticCustomError("taken", "{name} is taken", {"name": name})
        raise ValueError("unknown name")


class Hiding(pydantic.BaseModel, hide_input_in_errors=True):
    age: int


class RequestsResponse:
    """Behaves as that of requests: false for an error, and the body in `_content`."""

    def __init__(self):
        self.status_code, self._content, self.cookies = 404, b'{"a": 1}', {"id": SECRET}

    text = property(lambda self: self._content.decode())

    def json(self):
        return json.loads(self.text)

    def __bool__(self):
        return False


def caught(function, *args, **options):
    try:
        function(*args, **options)
    except BaseException as error:
        return error
    raise AssertionError("nothing was raised")


def having(error, **attributes):
    for name, value in attributes.items():
        setattr(error, name, value)
    return error


def status_error(status=503, **body):
    request = httpx.Request("POST", "https://bank.test/pay", headers={"X-Own": SECRET}, content=SECRET)
    headers = {"Retry-After": "3", "Set-Cookie": f"id={SECRET}"}
    return caught(httpx.Response(status, request=request, headers=headers, **body).raise_for_status)


def urllib_error(status):
    headers = parse_headers(io.BytesIO(b"Retry-After: 3\r\n\r\n"))
    return urllib.error.HTTPError("https://bank.test", status, "No", headers, io.BytesIO(b"body"))


def sqlalchemy_error(**options):
    with sqlalchemy.create_engine("sqlite://", **options).connect() as conn:
        return caught(conn.execute, sqlalchemy.text("select * from missing where a = :a"), {"a": SECRET})


def wrapped_validation():
    cause = caught(Form, age=1, name="x")
    return having(ValueError(cause.errors()), __cause__=cause)


def lines(error):
    return [(line["type"], line["loc"], line["msg"], repr(line.get("ctx"))) for line in error.errors()]


def response(error):
    got = error.response
    headers = got.headers
    facts = got.status_code, got.text, got.content, got.is_server_error, isinstance(got, httpx.Response), bool(got)
    asked = error.request.method, str(error.request.url), getattr(got, "missing", None)
    return facts, asked, headers.get("retry-after"), headers["RETRY-AFTER"], headers.get("x", 1), "x" in headers


def whole(error):
    return error.args, vars(error), repr(error)


def of_os(error):
    return whole(error), error.errno, error.strerror, error.filename, error.filename2


VALUES = (
    None, True, 2**80, -0.0, float("inf"), 1j, "\x00\ud83d\ude00~41;\\u0000é", b"\xff\x00", bytearray(b"a"), [(1,)],
    {1}, frozenset(), {(1, 2): {"a": None}}, Decimal("1.10"), date(2030, 1, 2), time(1, 2, 3, 4), timedelta(-1, 2, 3),
    datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")), datetime(2030, 1, 1, tzinfo=UTC),
    UUID(int=7), Colour.RED, Path("/a/b"), Money(Decimal(1), Colour.RED), Form(age=1), int, range(3),
)  # fmt: skip

SAMPLES = {
    "values": (lambda: ValueError(*VALUES), lambda e: (whole(e), e.args == VALUES)),
    "key": (lambda: KeyError("a"), whole),
    "file": (lambda: caught(Path("/no/such").rename, "/no/other"), of_os),
    "refused": (lambda: ConnectionRefusedError(111, "refused"), of_os),
    "no errno": (lambda: OSError(None, "odd"), of_os),
    "two bases": (lambda: Both("a"), of_os),
    "blocking": (lambda: BlockingIOError(11, "again", 5), lambda e: e.characters_written),
    "ssl": (lambda: ssl.SSLError(1, "bad record"), of_os),
    "unicode": (lambda: caught(b"a\xff".decode), lambda e: (whole(e), e.object, e.start, e.end, e.reason)),
    "syntax": (lambda: caught(compile, "a b", "f", "exec"), lambda e: (whole(e), e.lineno, e.text)),
    "attribute": (lambda: caught(getattr, Order(), "nope"), lambda e: e.name),
    "exit": (lambda: SystemExit(3), lambda e: e.code),
    "process": (lambda: subprocess.CalledProcessError(2, ["ls"], b"out", b"err"), lambda e: (whole(e), e.stdout)),
    "json": (lambda: caught(json.loads, "{"), whole),
    "frozen": (lambda: Frozen(Money(Decimal(2), Colour.RED)), whole),
    "slots": (lambda: Declined(Order(), code=503), lambda e: (e.code, e.order.id, hasattr(e, "never_set"))),
    "object": (lambda: ValueError(Order()), lambda e: isinstance(e.args[0], Order)),
    "notes": (lambda: having(ValueError(), __notes__=["a"]), whole),
    "cause": (lambda: having(ValueError(), __cause__=TimeoutError("late")), lambda e: repr(e.__cause__)),
    "context": (lambda: having(ValueError(), __context__=TimeoutError()), lambda e: repr(e.__context__)),
    "group": (
        lambda: BaseExceptionGroup("a", [SystemExit(1), ExceptionGroup("b", [KeyError(1), TimeoutError()])]),
        lambda e: (repr(e), repr(e.split(KeyError)), e.args[1][0] is e.exceptions[0]),
    ),
    "httpx": (lambda: status_error(json={"why": ["é"]}), lambda e: (response(e), e.response.json())),
    "httpx html": (lambda: status_error(404, text="<p>"), lambda e: (response(e), repr(caught(e.response.json)))),
    "httpx connect": (lambda: httpx.ConnectError("no", request=status_error().request), lambda e: str(e.request.url)),
    "requests": (
        lambda: having(OSError("404"), response=RequestsResponse()),
        lambda e: (e.response.status_code, e.response.text, e.response.json(), bool(e.response)),
    ),
    "urllib": (lambda: urllib_error(429), lambda e: (e.code, e.reason, e.headers.get("retry-after"), e.headers["x"])),
    "urllib 404": (lambda: urllib_error(404), lambda e: (e.status, e.url, repr(e))),
    "urllib reason": (lambda: urllib.error.URLError(TimeoutError()), lambda e: repr(e.reason)),
    "asyncpg": (
        lambda: asyncpg.PostgresError.new({"C": "23505", "M": "twice", "n": "one_key", "D": "Key (a)"}),
        lambda e: (whole(e), e.sqlstate, e.constraint_name),
    ),
    "sqlalchemy": (
        lambda: sqlalchemy_error(hide_parameters=True),
        lambda e: (repr(e), repr(e.orig), e.orig is e.__cause__, e.statement, e.orig.sqlite_errorname),
    ),
    "django": (
        lambda: ValidationError({"a": ValidationError("%(n)s is low", "low", {"n": 1})}),
        lambda e: (e.message_dict, e.error_dict["a"][0].code, repr(e)),
    ),
    "pydantic": (lambda: caught(Form, age=0, name="x", tags=[1]), lambda e: (lines(e), e.json(), e.title)),
    "pydantic wrapped": (wrapped_validation, lambda e: lines(e.__cause__)),
    "list as errno": (lambda: OSError([1], "odd"), of_os),
    "pydantic custom": (lambda: caught(Form, age=1, name="custom"), lambda e: e.errors()),
    "pydantic json": (lambda: caught(Form.model_validate_json, '{"tags": 1}'), lambda e: e.errors()),
    "pydantic object": (lambda: caught(Form, age=Order()), lines),
    "pydantic secret": (lambda: caught(Form, a="a" * 50, token=SECRET, z="z" * 100_000), lines),
    "pydantic hidden": (lambda: caught(Hiding, age=SECRET), lines),
    "model http": (lambda: ai.ModelHTTPError(529, "model", {"error": "overloaded"}), whole),
    "model category": (lambda: ai._categorized_http_error(ai.ModelRateLimitError, 429, "model", None), whole),
    "model retry": (lambda: ai.ModelRetry("again"), whole),
    "model behaviour": (lambda: ai.UnexpectedModelBehavior("odd", '{"a": 1}'), whole),
    "retry": (lambda: Retry(timedelta(seconds=3), "busy"), whole),
    "snooze": (lambda: Snooze(1.5), whole),
    "unavailable": (lambda: Unavailable("bank", 3), whole),
    "cancel": (lambda: Cancel("no"), whole),
    "in doubt": (InDoubt, whole),
    "invalid job": (lambda: errors.InvalidJob("queue", "is empty"), whole),
    "signal": (lambda: errors.SignalTimeout("approval"), whole),
    "jobs": (lambda: errors.JobsFailed("all", [errors.FailedJob(1, "a", "dead", None, "x")], 2), whole),
}
