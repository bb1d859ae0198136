"""What a page is made of: texts made visible, sparklines, JSON, searches, addresses."""

import json
import re
from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any

import pytest
from markupsafe import Markup
from starlette.datastructures import QueryParams

from supervisor.core.control.selection import select
from supervisor.core.db.queries.dashboard import MinuteCount
from supervisor.core.db.queries.operator import StatementRefused
from supervisor.dashboard import actions
from supervisor.dashboard.error_pages import RequestRefused, page_for_error
from supervisor.dashboard.job_results import JobsResult
from supervisor.dashboard.pages.jobs import JobListQuery
from supervisor.dashboard.pages.queues import MINUTES, as_minute_series, hour_summary
from supervisor.dashboard.render import as_json, environment, pretty_json, visible
from supervisor.dashboard.sparkline import spark
from supervisor.dashboard.submissions import Answer, AppliedChange
from supervisor.errors import DatabaseUnavailable
from supervisor.settings import is_loopback


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("plain", "plain"),
        ("größe 漢字 🙂", "größe 漢字 🙂"),
        ("a\tb\nc", "a\tb\nc"),
        ("a\x00\x1b[31m\x7f", "a\\u0000\\u001b[31m\\u007f"),
        ("invoice\u202egnp.exe", "invoice\\u202egnp.exe"),
        ("\u2066x\u2069\u200f", "\\u2066x\\u2069\\u200f"),
        ("\ud800", "\\ud800"),
    ],
)
def test_invisible_characters_are_spelled_out(text: str, shown: str) -> None:
    assert visible(text) == shown


def test_only_markup_of_our_own_passes_unescaped() -> None:
    template = environment().from_string("{{ text }}|{{ ours }}|{{ nothing }}")
    assert template.render(text="<b>&'\"", ours=Markup("<i>"), nothing=None) == "&lt;b&gt;&amp;&#39;&#34;|<i>|"
    for name in environment().list_templates():
        source, _, _ = environment().loader.get_source(environment(), name)  # type: ignore[union-attr]
        assert not re.search(r"\|\s*safe\b|autoescape|<script(?![^>]*\bsrc=)|\bon\w+=|\bstyle=|javascript:", source), (
            name
        )


def test_a_sparkline_contains_only_numbers_and_fixed_text() -> None:
    drawn = spark([0, 1, 5, 0, 2], "good", "done per <minute>")
    assert "done per &lt;minute&gt;: 2 in the current minute, 5 at most in 5 minutes" in drawn
    assert drawn.count("M") == 3 + 1, "a bar for each minute with jobs, and the base line"
    assert "style=" not in drawn
    assert 'd=""' in spark([0] * 60, "bad", "x")
    assert spark([], 'evil" onload=1', "x").count("onload") == 0


def test_json_has_no_markup_and_every_type() -> None:
    answer = as_json({"a": "<script>&</script>", "at": datetime(2030, 1, 1, tzinfo=UTC), "n": 2**63, "é": None})
    assert answer.media_type == "application/json"
    assert not set(b"<>&") & set(bytes(answer.body))
    assert json.loads(bytes(answer.body)) == {
        "a": "<script>&</script>",
        "at": "2030-01-01T00:00:00+00:00",
        "n": 2**63,
        "é": None,
    }


def test_values_of_any_depth_are_shown() -> None:
    deep: list[Any] = []
    for _ in range(100_000):
        deep = [deep]
    assert pretty_json(deep) == "(nested too deeply to show)"
    assert pretty_json({"ü": 1}) == '{\n  "ü": 1\n}'


@pytest.mark.parametrize(
    ("text", "holds"),
    [
        ('{"a": 1}', True), ("[1]", True), ("{}", True), ("7", False), ('"x"', False), ("null", False), ("{", False),
        ('{"a": NaN}', False), ('{"a": "\\u0000"}', False), ('{"a": "\\ud800"}', False), ("text", False),
        ("[" * 100_000, False),
    ],
)  # fmt: skip
def test_json_is_contained_and_anything_else_is_text(text: str, holds: bool) -> None:
    searched = select({"payload_contains": text}).conditions["payload_contains"]
    assert (next(iter(searched)), searched.get("json")) == (("json", text) if holds else ("texts", None))
    assert holds or text.lower() in searched["texts"]


@pytest.mark.parametrize(
    "words", ["status=x", "before=x", "after=-1", f"before={2**63}", "q=%00", f"kind={'x' * 1001}"]
)
def test_invalid_query_parameters_are_refused(words: str) -> None:
    with pytest.raises(RequestRefused) as refused:
        JobListQuery.read(QueryParams(words))
    assert refused.value.status_code == 400


def test_lines_are_added_up_and_what_is_out_of_range_is_left_out() -> None:
    lines = as_minute_series(
        [MinuteCount("a", "done", 0, 2), MinuteCount("a", "done", 59, 3), MinuteCount("a", "failed", 5, 1),
         MinuteCount("a", "dead", 5, 1),
         MinuteCount("a", "done", 60, 9), MinuteCount("a", "done", -1, 9), MinuteCount("b", "odd", 1, 1)]
    )  # fmt: skip
    seen = hour_summary(lines["a"])
    assert (len(seen["done_line"]), seen["done_in_hour"], seen["bad_in_hour"], seen["bad_line"][5]) == (
        MINUTES,
        5,
        2,
        2,
    )
    assert hour_summary(lines["b"])["bad_in_hour"] == 0
    assert hour_summary({})["done_line"] == [0] * MINUTES


def test_the_answer_to_a_command_is_stored_as_json() -> None:
    answer = JobsResult("retry", done=2, taken=1).answer("jobs 1, 2, 3", AppliedChange("retry", "job", [1, 2]))
    assert Answer.from_stored(json.loads(json.dumps(asdict(answer)))) == answer
    assert answer.text.startswith("2 jobs requeued")


def test_times_of_a_form() -> None:
    assert actions.when({}) == {}
    assert actions.when({"at": "2030-01-31T12:00"}) == {"at": datetime(2030, 1, 31, 12, tzinfo=UTC)}
    assert actions.when({"in": " 1.5 ", "unit": "h"}) == {"delay_s": 5400.0}


def test_error_pages_hide_passwords_and_internal_details() -> None:
    away = page_for_error(DatabaseUnavailable("cannot connect to postgresql://u:secret-word@h/db"))
    assert (away.status, "secret-word" in str(away.data)) == (503, False)
    assert page_for_error(StatementRefused("canceling statement", "57014")).status == 503
    fault = page_for_error(RuntimeError("internal detail"))
    assert (fault.status, "internal detail" in str(fault.data)) == (500, False)


@pytest.mark.parametrize(
    ("host", "loopback"),
    [
        ("127.0.0.1", True), ("127.9.9.9", True), ("localhost", True), ("LOCALHOST", True), ("::1", True),
        ("[::1]", True),
        ("0.0.0.0", False), ("::", False), ("10.0.0.1", False), ("localhost.evil.example", False), ("", False),
        ("127.0.0.1.evil.example", False), ("example.com", False),
    ],
)  # fmt: skip
def test_loopback_is_known_by_its_addresses(host: str, loopback: bool) -> None:
    assert is_loopback(host) is loopback
