"""Job data, names and addresses are shown as text and never run as script."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import pytest

from tests.support.browser import CANARY, Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.logs import store_log
from tests.support.run_stats import fill_month
from tests.support.sizes import FULL

pytestmark = pytest.mark.slow

Start = Callable[..., Dashboard]

OPENED: Final = 100 if FULL else 1  # the browser opens the pages of these texts, and only parses the others
_SET: Final = f"window.{CANARY}=1"
HOSTILE: Final = (
    f"<script>{_SET}</script>",
    f"<img src=x onerror={_SET}>",
    f'"><svg onload={_SET}>',
    f"'><body onload={_SET}>",
    f"</script><script>{_SET}</script>",
    f"</textarea></title><script>{_SET}</script>",
    f"javascript:{_SET}",
    "{{7*7}}{% raw %}${7*7}#{7*7}",
    f'" autofocus onfocus="{_SET}" x="',
    "</pre><iframe src='javascript:alert(1)'>",
    "<a id=list data-live>\u202egnp.exe\u0007</a>",
    "<!--<b>-->&lt;i&gt;&amp;",
)


def test_the_hostile_samples_would_run_if_unescaped(browser: Browser, tmp_path: Path) -> None:
    """The control: the same text does run if it is not escaped, and `quiet` detects that."""
    ran = 0
    for text in HOSTILE[:5]:
        page = tmp_path / "raw.html"
        page.write_text(f'<!doctype html><body><div title="{text}">{text}</div>', encoding="utf-8")
        browser.open(page.as_uri())
        ran += bool(browser.script(f"return window.{CANARY}"))
        if ran:
            with pytest.raises(AssertionError, match="injected script ran"):
                browser.quiet()
    assert ran >= 3


def test_hostile_data_in_every_field_is_shown_as_text(db: Database, dashboard: Start, browser: Browser) -> None:
    ids = {text: _everywhere(db, text, number) for number, text in enumerate(HOSTILE, 1)}
    page = dashboard()
    lists = ("/", "/jobs", "/queues", "/health", "/jobs?status=running", "/jobs?status=dead", "/jobs?status=done")
    fill_month(db, [(text, text) for text in HOSTILE])
    _harmless(browser, page, [*lists, "/charts", "/charts?by=queue", "/queues/all?order=resume"])
    for text, own in ids.items():
        for shown in _harmless(browser, page, [f"/jobs/{one}" for one in own]):
            # Kind, queue, unique key, error, its event and attempt, payload and headers with their keys and values.
            assert shown["main"].count(_visible(text)) >= 5, f"{text!r} is not shown as it is: {shown['main']}"
            assert "49" not in shown["title"], "a template was evaluated"
    _opened(browser, page, [*lists, *(f"/jobs/{one}" for own in list(ids.values())[:OPENED] for one in own)])


def test_hostile_urls_are_shown_as_text(db: Database, dashboard: Start, browser: Browser) -> None:
    page = dashboard()
    for number, text in enumerate(HOSTILE, 1):
        _everywhere(db, text, number)
    for text in (*HOSTILE[:OPENED], "".join(HOSTILE)):
        asked = quote(text, safe="")
        found, *_ = _harmless(browser, page, [f"/jobs?q={asked}", *_addresses(asked)])
        assert found["searched"] == _visible(text)
        _opened(browser, page, _addresses(asked)[:OPENED])


def _addresses(asked: str) -> list[str]:
    return [
        f"/jobs?queue={asked}",
        f"/jobs?kind={asked}&q={asked}",
        f"/jobs?status={asked}",
        f"/jobs?before={asked}",
        f"/jobs?{asked}={asked}",
        f"/{asked}",
        f"/jobs/{asked}",
        f"/queues?{asked}&q={asked}",
        f"/failures?q={asked}",
        f"/workflows?kind={asked}",
        f"/charts?kind={asked}&queue={asked}",
        f"/jobs/all?order=retry&kind={asked}&error_text={asked}",
    ]


def _visible(text: str) -> str:
    return text.replace("\u202e", "\\u202e").replace("\u0007", "\\u0007")


def test_json_is_sent_as_json(db: Database, dashboard: Start, browser: Browser) -> None:
    """A browser shows a JSON view as text: the content type is set, sniffing is off, and < > & are escaped."""
    ids = {text: _everywhere(db, text, number) for number, text in enumerate(HOSTILE, 1)}
    page = dashboard()
    own = [f"/jobs/{one[0]}.json" for one in ids.values()]
    for path in ("/overview.json", "/jobs.json", "/queues.json", "/outbox.json", "/health.json", "/nothing.json", *own):
        answer = page.get(path)
        assert answer.headers["content-type"] == "application/json", path
        assert answer.headers["x-content-type-options"] == "nosniff"
        assert not set("<>&") & set(answer.text), path
        json.loads(answer.text)
    _opened(browser, page, ["/jobs.json", *own[:OPENED]])
    for text, (first, *_) in ids.items():
        assert page.json(f"/jobs/{first}.json")["job"]["payload"] == {text: [text, {"deep": text}]}
        found = page.get("/jobs.json", params={"q": text}).json()["jobs"]
        assert first in {job["id"] for job in found}, f"the search for {text!r} finds the job that holds it"


def test_ids_of_any_size_are_shown_and_ordered(db: Database, dashboard: Start) -> None:
    page = dashboard()
    biggest = 2**63 - 2
    for job_id in (2**31 + 1, 2**53 + 1, biggest):
        db.execute("insert into supervisor.job (id, kind) values (%s, 'big')", [job_id])
        assert page.json(f"/jobs/{job_id}")["job"]["id"] == job_id
        assert page.order(id=str(job_id), order="reschedule", **{"in": "1", "unit": "h"}).status_code == 303
    assert [job["id"] for job in page.json("/jobs")["jobs"]] == [biggest, 2**53 + 1, 2**31 + 1]
    assert [job["id"] for job in page.json(f"/jobs?before={biggest}")["jobs"]] == [2**53 + 1, 2**31 + 1]
    assert page.get(f"/jobs/{10**30}").status_code == 404
    assert "an id is at most" in page.get(f"/jobs/{'9' * 5000}/retry").text


_READ: Final = """
    return arguments[0].map(([path, html]) => {
        const page = new DOMParser().parseFromString(html, 'text/html');
        const foreign = 'script:not([src]), iframe, style, [onload], [onerror], [onfocus], a[href^="javascript:" i],'
            + ' main img, object, embed';
        return {
            path, foreign: page.querySelectorAll(foreign).length, lists: page.querySelectorAll('#list').length,
            main: page.querySelector('main')?.textContent ?? '', title: page.querySelector('h1')?.textContent ?? '',
            searched: page.querySelector('input[name=q]')?.value,
        };
    });
"""


def _harmless(browser: Browser, page: Dashboard, paths: Sequence[str]) -> list[dict[str, Any]]:
    """Pages as the browser reads them: no markup of the data became part of any.

    The browser does not fetch them. It fails requests that wait for a connection (ERR_NETWORK_CHANGED) whenever an
    address of the machine changes, as when another test starts a container.
    """
    found: list[dict[str, Any]] = browser.script(_READ, [(path, page.get(path).text) for path in paths])
    for one in found:
        assert one["foreign"] == 0, f"markup of the data became part of {one['path']}"
        assert one["lists"] <= 1, "an id of the data took the place of ours"
    return found


def _opened(browser: Browser, page: Dashboard, paths: Sequence[str]) -> None:
    """Open each page: nothing of the data runs."""
    for path in paths:
        browser.open(page.address + path)
        browser.quiet()


def test_odd_jobs_are_shown(db: Database, dashboard: Start) -> None:
    """What plain SQL has stored need not look like what the service stores."""
    deep = "[" * 3000 + "]" * 3000
    rows: list[tuple[str, str, str]] = [
        ("{}", "{}", '{"not": "a list"}'),
        (json.dumps({"big": "x" * 700_000}), "{}", "[]"),
        (json.dumps({"long": ["y" * 50] * 6000}), '{"trace": {"a": [1, null]}}', '["text", 5, null, {"at": "never"}]'),
        (f'{{"deep": {deep}}}', "{}", '[{"at": "2026-01-01T00:00:00", "error": 5, "attempt": "x"}]'),
        ("[1, 2]", "[]", "[]"),
        ("null", "null", "null"),
    ]
    page = dashboard()
    for payload, headers, errors in rows:
        job_id = db.value(
            "insert into supervisor.job (kind, payload, headers, errors) values ('odd', %s, %s, %s) returning id",
            [payload, headers, errors],
        )
        answer = page.get(f"/jobs/{job_id}")
        assert answer.status_code == 200, answer.text
        assert len(answer.content) < 700_000, "a page has a size that browsers can take"
        assert page.get(f"/jobs/{job_id}.json").status_code == 200
    assert len(page.get("/jobs").raise_for_status().content) < 50_000, "a list has only the start of each payload"
    for words in ("q=%00", "queue=%00", "q=" + "x" * 2000, "before=-1", "before=9e9", "after=99999999999999999999"):
        assert page.get(f"/jobs?{words}").status_code == 400, words
    for words in (
        "q=%ff%fe",
        "q=%ED%A0%80",
        "q={",
        "q=[",
        "q=%22",
        "q=%5Cu0000",
        "q={%22a%22:%22%5Cu0000%22}",
        "q=1e999",
    ):
        assert page.get(f"/jobs?{words}").status_code == 200, words


def _everywhere(db: Database, text: str, number: int) -> list[int]:
    """A queued, a running, a dead and a done job, workers, supervisors and counts with *text* wherever it fits."""
    data = json.dumps({text: [text, {"deep": text}]})
    errors = json.dumps([{"at": "2026-01-01T00:00:00+00:00", "event": text, "attempt": text, "error": text}])
    values: dict[str, Any] = {"text": text, "data": data, "errors": errors, "session": 1000 * number}
    columns = "kind, queue, unique_key, payload, headers, last_error, errors"
    ids = [
        db.value(
            f"insert into supervisor.job ({columns}) values (%(text)s, %(text)s, %(text)s, %(data)s, %(data)s,"
            " %(text)s, %(errors)s) returning id",
            values,
        ),
        db.value(
            f"insert into supervisor.job ({columns}, lease, started_at) values (%(text)s, %(text)s, null, %(data)s,"
            " %(data)s, %(text)s, %(errors)s, %(session)s, now()) returning id",
            values,
        ),
    ]
    buried = db.value("insert into supervisor.job (kind) values ('k') returning id")
    db.execute("select supervisor.bury(%s, 'dead', 'attempts')", [buried])
    db.execute(
        "update supervisor.dead_letter set kind = %(text)s, queue = %(text)s, unique_key = %(text)s, reason = %(text)s,"
        " payload = %(data)s, headers = %(data)s, last_error = %(text)s, errors = %(errors)s where id = %(id)s",
        {**values, "id": buried},
    )
    done = buried + 100_000
    db.execute(
        "insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,"
        " max_crashes, priority, queue, kind, unique_key, last_error, errors, payload, headers) values (%(id)s, now(),"
        " now(), now(), 1, 1, 1, 0, 1, 0, %(text)s, %(text)s, %(text)s, %(text)s, %(errors)s, %(data)s, %(data)s)",
        {**values, "id": done},
    )
    doing = {
        "slot": text, "pid": text, "state": text, "running": text,
        "jobs": [{"id": ids[1], "kind": text, "started": text}, {"id": text}, text, {"id": 5, "kind": text}],
    }  # fmt: skip
    db.execute(
        "insert into supervisor.parent (id, name, host, pid, version, state, detail, expires_at) values"
        " (%(session)s, %(text)s, %(text)s, 1, %(text)s, %(text)s, %(detail)s, now() + interval '1 h'),"
        " (%(session)s + 1, %(text)s, %(text)s, 1, %(text)s, %(text)s, '[]', now() - interval '1 s')",
        {**values, "detail": json.dumps({"workers": text, "listening": False})},
    )
    db.execute(
        "insert into supervisor.session (id, parent, name, expires_at, doing, seen_at) values"
        " (%(session)s, %(session)s, %(text)s, now() + interval '1 h', %(doing)s, now()),"
        " (%(session)s + 1, 9, %(text)s, now() + interval '1 h', %(odd)s, now()),"
        " (%(session)s + 2, %(session)s, %(text)s, now(), null, null)",
        {**values, "doing": json.dumps(doing), "odd": json.dumps(text)},
    )
    db.execute("insert into supervisor.lane (queue, priority) values (%(text)s, 0)", values)
    db.execute("insert into supervisor.tally values (date_trunc('minute', now()), %(text)s, 'done', 3)", values)
    db.execute("insert into supervisor.tally values (date_trunc('minute', now()), %(text)s, %(text)s, 3)", values)
    db.execute("insert into supervisor.queue (name, paused_at, paused_by) values (%(text)s, now(), %(text)s)", values)
    store_log(db, buried, [text])
    return [*ids, buried, done]
