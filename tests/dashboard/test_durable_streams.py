"""A browser's own EventSource ends with the stored text of a stream, whatever happens between it and the database."""

import re
import threading
from contextlib import asynccontextmanager, contextmanager

import flask
import pytest
import uvicorn
from fastapi import FastAPI, Request, Response
from fastapi.responses import HTMLResponse, StreamingResponse

from bench.tools.ports import free_port
from supervisor import Results, event_response
from supervisor.errors import InvalidJob
from tests.support.pages import examples
from tests.support.streams import Writer, chunks
from tests.support.waiting import wait_until


class Site:
    """An application with the manual's script. It answers with the statuses in `errors` first, as a proxy would."""

    def __init__(self, db):
        self.run, self.port, self.errors, self.answered = Writer(db), free_port(), [], []
        self.address = f"http://127.0.0.1:{self.port}/"
        results = Results(db.conninfo)
        [script] = examples("streams.md", __file__)

        @asynccontextmanager
        async def lifespan(_):
            async with results:
                yield

        self._app = FastAPI(lifespan=lifespan)

        @self._app.get("/")
        async def page():
            return HTMLResponse(f"<p id=output></p><script>const id = {self.run.id};{script.code}</script>")

        @self._app.get("/jobs/{job_id}/text")
        async def text(job_id: int, request: Request):
            if self.errors:
                return Response(status_code=self.errors.pop(0))
            answer = event_response(results, job_id, last_event_id=request.headers.get("Last-Event-ID"), open_for=0.3)
            self.answered.append(answer.status)
            return StreamingResponse(*answer)

    @contextmanager
    def serving(self):
        server = uvicorn.Server(uvicorn.Config(self._app, port=self.port, log_config=None, ws="none", loop="asyncio"))
        thread = threading.Thread(target=server.run, daemon=True)
        thread.start()
        try:
            wait_until(lambda: server.started, 30, "the server listens")
            yield
        finally:
            server.should_exit = True
            thread.join(30)
        assert not thread.is_alive(), "a reader keeps the server from stopping"


def shows(browser, text):
    browser.wait(lambda: browser.text("#output") == text, 30, f"the page shows {text!r}")


def lose_commits(db, after, then):
    """What a failover to a standby that is behind leaves: the events up to *after*, and *then* at the next offsets."""
    with db.connect() as conn, conn.transaction():
        conn.execute("delete from supervisor.stream_event where seq > %s", [after])
        conn.execute(
            "insert into supervisor.stream_event (job_id, stream, seq, part, what, value)"
            " select job_id, stream, %s + n, part, 'chunk', to_json(letter)"
            " from supervisor.stream_part, unnest(%s::text[]) with ordinality as u (letter, n)",
            [after, list(then)],
        )


def test_a_page_reads_on_through_quiet_responses_a_deploy_and_errors_of_a_proxy(db, browser):
    site = Site(db)
    site.run.write(*chunks(1, "s", "ab"))
    with site.serving():
        browser.open(site.address)
        wait_until(lambda: len(site.answered) >= 3, 30, "a response has had no event")
        shows(browser, "ab")
    site.run.write(*chunks(1, "s", "c", 2))
    with site.serving():
        shows(browser, "abc")
        site.errors += [502, 503]
        wait_until(lambda: not site.errors, 30, "the page has asked again")
        site.run.write(*chunks(1, "s", "d", 3))
        shows(browser, "abcd")
        site.run.holder.settle([site.run.job], "dead")
        shows(browser, "")


def test_a_page_shows_what_a_failover_has_left(db, browser):
    site = Site(db)
    site.run.write(*chunks(1, "s", "abcd"))
    with site.serving():
        browser.open(site.address)
        shows(browser, "abcd")
        for after, then, left in ((3, "", "abc"), (1, "wxyz", "awxyz")):
            db.execute(
                "select pg_terminate_backend(pid) from pg_stat_activity"
                " where datname = current_database() and application_name = 'pg-supervisor results'"
            )
            lose_commits(db, after, then)
            shows(browser, left)
        browser.open("about:blank")


def test_a_client_that_does_not_close_gets_the_end_once_and_stops(db, browser):
    site = Site(db)
    site.run.holder.settle([site.run.job], "dead")
    with site.serving():
        browser.open(site.address)
        for job_id, status in ((site.run.id, "dead"), (2**40, "unknown")):
            browser.script(
                f"window.ends = []; window.bare = new EventSource('/jobs/{job_id}/text');"
                "bare.addEventListener('end', (event) => ends.push(JSON.parse(event.data).status))"
            )
            browser.wait(lambda: browser.script("return bare.readyState === EventSource.CLOSED"), 30, "it stops")
            assert browser.script("return ends") == [status]
    assert site.answered.count(204) == 2


def test_each_id_leads_to_the_events_behind_it_or_to_the_start(db):
    run, conn = Writer(db), db.connect()
    run.write(*chunks(1, "s", ["a\r\n\n", {"é": 1.0}, None]))
    run.done("s")
    run.holder.settle([run.job], "dead")

    def events(last):
        response = flask.Response(*event_response(conn, run.id, last_event_id=last))
        assert (response.status_code, response.mimetype) == (204 if last == "end" else 200, "text/event-stream")
        return re.findall(r"id: (.*)\nevent: (.*)", response.get_data(as_text=True))

    whole = events(None)
    assert [name for _, name in whole] == ["chunk", "chunk", "chunk", "kept", "end"]
    for number, (last, _) in enumerate(whole, 1):
        assert events(last) == whole[number:]
    for odd in ("x", "-1", "99", "1-00000000", "1\n", "9" * 30):
        assert events(odd) == [("0", "reset")]
    with pytest.raises(InvalidJob, match="open_for"):
        event_response(conn, run.id, open_for=0)
