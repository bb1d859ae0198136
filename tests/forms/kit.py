"""The names that forms and places can use. Each cell imports all of them, on whichever release it runs."""

# ruff: noqa: F401
import inspect
import json
import os
from collections import Counter, deque
from collections.abc import Collection, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, partial, singledispatch, update_wrapper, wraps
from threading import Lock
from types import MappingProxyType, MethodType
from typing import Annotated, Any, Literal, LiteralString, NamedTuple, Optional
from uuid import UUID

import django
import sqlalchemy
from asgiref.sync import sync_to_async
from django.utils.functional import SimpleLazyObject, lazy
from flask import current_app
from pydantic import BaseModel, Field, validate_call
from typing_extensions import TypedDict
from werkzeug.local import LocalProxy

from supervisor import Batch, Cancel, Ended, Job, Reject, Retry, handler, on_error, on_worker_start, workflow
from tests.forms.notes import note

if "DJANGO_SETTINGS_MODULE" in os.environ:
    django.setup()


class Flight(BaseModel):
    seat: str


class Upgraded(Flight):
    lounge: bool


class Hotel(BaseModel):
    room: int


class Aliased(BaseModel):
    user_id: int = Field(alias="userId")


type Json = dict[str, Json] | list[Json] | str | int | None


class Patch(BaseModel):
    name: str | None = None
    tags: list[str] = Field(default_factory=list)


class Page(BaseModel):
    rows: Iterable[int]


@dataclass
class Address:
    city: str


class Point(NamedTuple):
    x: int
    y: int


class Totals(TypedDict):
    count: int


class Colour(Enum):
    RED = "red"


class Service:
    """The owner of methods."""


def books():
    """A QuerySet of two rows."""
    from tests.forms.models import Book  # Django is set up only for the cells that need it

    return Book.objects.order_by("id")


def rows():
    """A result of SQLAlchemy with two rows."""
    conn = sqlalchemy.create_engine("sqlite://", connect_args={"check_same_thread": False}).connect()
    return conn.exec_driver_sql("select 1 as id, 'Emma' as title union all select 2, 'Ulysses'")


@cache
def evaluated(cell):
    """The value behind a lazy default. Note whether a process evaluates it, but not how often."""
    note(cell, "evaluated")
    return "text"


def ignore(value):
    """Make a statement of an expression."""


def as_task(options):
    """The options of a handler, for Django's `task`."""
    return {"queue_name" if name == "queue" else name: value for name, value in options.items()}


def _around(function, before):
    """Wrap *function* as a `def` or an `async def`. *before* gets the call's arguments, and may change its keywords."""

    def plain(*args, **kwargs):
        before(args, kwargs)
        return function(*args, **kwargs)

    async def awaited(*args, **kwargs):
        before(args, kwargs)
        return await function(*args, **kwargs)

    return awaited if inspect.iscoroutinefunction(function) else plain


def _note_call(function, args, kwargs):
    jobs = [value for value in (*args, *kwargs.values()) if type(value) is Job]
    note(function.__module__, "wrapper", len(args), sorted(kwargs), *jobs)


def wrapped_without_wraps(function):
    return _around(function, partial(_note_call, function))


def wrapped(function):
    """Note which arguments come by position, and which by keyword."""
    return wraps(function)(wrapped_without_wraps(function))


def wrapped_synchronously(function):
    """A decorator that knows nothing of `async def`."""

    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def wrapped_in_object(function):
    class Wrapper:
        def __call__(self, *args, **kwargs):
            return function(*args, **kwargs)

    return update_wrapper(Wrapper(), function)


def reading_first_argument(function):
    return wraps(function)(_around(function, lambda args, kwargs: args[0]))


def injecting(function):
    """Supply the argument `extra`, as a decorator that opens a session does."""
    return wraps(function)(_around(function, lambda args, kwargs: kwargs.update(extra="injected")))


def injecting_and_hiding(function):
    wrapper, signature = injecting(function), inspect.signature(function)
    kept = [parameter for name, parameter in signature.parameters.items() if name != "extra"]
    wrapper.__signature__ = signature.replace(parameters=kept)
    return wrapper


def yielding(function):
    """Make a generator function of *function*."""

    def plain(*args, **kwargs):
        yield function(*args, **kwargs)

    async def awaited(*args, **kwargs):
        yield await function(*args, **kwargs)

    return wraps(function)(awaited if inspect.iscoroutinefunction(function) else plain)


@contextmanager
def measured():
    """A context manager that serves as a decorator."""
    yield
