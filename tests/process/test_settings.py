"""Each setting, found from the model: at each end of its range a service runs a job, and something reads it."""

import ast
import contextlib
import re
import types
import typing
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import annotated_types
import pytest

from supervisor.core.runtime import exit_codes
from supervisor.core.settings.environment import variable
from supervisor.settings import Settings
from tests.support.database import Database
from tests.support.jobs import enqueue
from tests.support.service import ROOT, Service

# Settings without a range: two values that differ. A new one is given its values here.
VALUES: Final[Mapping[str, tuple[object, object]]] = {
    "database_url": (None, None),  # the test's own, at both ends
    "listen_database_url": (None, None),
    "databases": (None, None),  # these two cannot be set beside database_url, so they have tests of their own
    "listen_databases": (None, None),
    "database_name": (None, "eu"),
    "schema_": (None, None),
    "keep_history_by": ("kind:t.effect=0", "queue:default=36500d"),
    "keep_dead_by": ("kind:t.effect=0", "queue:default=36500d"),
    "celery": (None, "tests.celery.shop:app"),
    "patches_off": (None, "all"),
    "direct_hosts": (None, "127.0.0.1,db.example:6432"),
    "handlers": ("tests.support.handlers", "tests.support.handlers,tests.support.observe_handlers"),
    "queues": ("*", "default*1000,*"),
    "exclude_queues": (None, "video,reports"),
    "outbox_url": ("nats://127.0.0.1:1", "nats://127.0.0.1:1"),  # away: jobs do not wait for a broker
    "outbox_source": ("a", "/" + "a" * 200),
    "consume_url": ("nats://127.0.0.1:1", "nats://127.0.0.1:1"),
    "consume": ("a=t.noop", "a.>=t.noop,b=t.effect"),
    "consumer": ("a", "a" * 100),
    "name": ("a", "a" * 100),
    "health_host": ("127.0.0.1", "localhost"),
    "health_port": ("off", "auto"),
    "dashboard_host": ("127.0.0.1", "localhost"),
    "dashboard_port": ("off", "auto"),
    "dashboard_token": (None, "0123456789abcdef"),
    "dashboard_user": (None, "ann"),
    "dashboard_user_header": (None, "X-Forwarded-User"),
    "dashboard_password": (None, "a word"),
    "dashboard_allowed_hosts": (None, "jobs.example"),
    "dashboard_root_path": (None, "/ops/jobs"),
    "lease_s": (0.5, 366 * 86400),  # a shorter one passes when a busy machine looks away
    "outbox_lease_s": (0.5, 366 * 86400),
    "processes": (1, 2),  # more than 1,000 of them are too much for a machine that runs tests
    "log_format": ("json", "json"),  # the test reads it
    "log_level": ("debug", "info"),
    "traces": ("off", "off"),
    "run_dir": (None, None),
    "payload_keys": (None, "MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTIzNDU2Nzg5MDE="),
    "until_idle_s": (60, 366 * 86400),  # a shorter one ends the service before the test has added its job
}


def ends(name: str) -> tuple[object, object]:
    """The least and the greatest value of a setting, or two that differ."""
    if found := VALUES.get(name):
        return found
    field = Settings.model_fields[name]
    least = greatest = None
    choices: list[object] = []
    waiting: list[Any] = [field.annotation, *field.metadata]
    while waiting:
        one = waiting.pop()
        if one is bool:
            choices = [False, True]
        elif typing.get_origin(one) is typing.Literal:
            choices = list(typing.get_args(one))
        elif isinstance(one, types.UnionType) or typing.get_origin(one) in (typing.Union, typing.Annotated):
            waiting += typing.get_args(one)
            waiting += getattr(one, "__metadata__", ())
        elif hasattr(one, "metadata"):
            waiting += one.metadata
        elif isinstance(one, annotated_types.Ge):
            least = one.ge
        elif isinstance(one, annotated_types.Le):
            greatest = one.le
    if choices:
        return choices[0], choices[-1]
    assert least is not None, f"{name} has no least value: give it ge=..., or its values in VALUES"
    assert greatest is not None, f"{name} has no greatest value: give it le=..., or its values in VALUES"
    return least, greatest


def trouble(db: Database, given: Mapping[str, object]) -> str:
    """What keeps a service with these settings from running a job and stopping well; nothing if all is right."""
    with contextlib.ExitStack() as running:
        settings: dict[str, Any] = {"handlers": "tests.support.handlers", **given}
        one = running.enter_context(Service(db, **settings))
        try:
            one.wait_ready(60)
            [job] = enqueue(db, "t.effect")
            db.wait_for("select count(*)::int from effects where job_id = %s", 1, 20, [job])
            code = one.stop()
        except pytest.fail.Exception as failed:
            return str(failed)
        errors = [event for event in one.log if event["level"] in ("error", "critical")]
        return "" if code in (exit_codes.OK, exit_codes.CUT) and not errors else f"exit code {code}, {errors}"


def culprits(db: Database, given: dict[str, object]) -> dict[str, str]:
    """The settings that do not work, each with what was seen: all at once first, then halves of them."""
    seen = trouble(db, given)
    if not seen:
        return {}
    if len(given) == 1:
        return {f"{name}={value}": seen[:2000] for name, value in given.items()}
    names = list(given)
    half = len(names) // 2
    found: dict[str, str] = {}
    for some in (names[:half], names[half:]):
        found |= culprits(db, {name: given[name] for name in some})
    return found or {str(given): seen[:4000]}


@pytest.mark.completeness
def test_each_setting_has_a_range_or_values_to_try() -> None:
    assert VALUES.keys() - Settings.model_fields.keys() == set()
    assert [name for name in Settings.model_fields if len(ends(name)) != 2] == []


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("end", [0, 1], ids=["least", "greatest"])
def test_at_each_end_of_its_range_a_setting_starts_a_service_that_runs_a_job(db: Database, end: int) -> None:
    given = {name: ends(name)[end] for name in Settings.model_fields}
    assert culprits(db, {name: value for name, value in given.items() if value is not None}) == {}


def test_each_setting_is_read_somewhere() -> None:
    def attributes(tree: ast.AST) -> set[str]:
        return {node.attr for node in ast.walk(tree) if isinstance(node, ast.Attribute)}

    unread = set(Settings.model_fields)
    for path in Path(ROOT, "supervisor").rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        if unread.isdisjoint(re.findall(r"\.(\w+)", text)):
            continue  # to parse it takes far longer
        tree = ast.parse(text)
        if "settings" not in path.parts:
            unread -= attributes(tree)
        elif path.name == "rules.py":  # a check is no use of a setting, but properties, `of` and `_remember` use some
            for node in ast.walk(tree):
                if isinstance(node, ast.FunctionDef) and (
                    node.name in ("of", "_remember") or "property" in map(ast.unparse, node.decorator_list)
                ):
                    unread -= attributes(node)
    assert [variable(name) for name in Settings.model_fields if name in unread] == []
