"""Every form of the dashboard, on its own and in Django: with bad input, in an outage, from a stale page, and twice."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.parse import urlencode

import pytest
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from starlette.routing import Route

from supervisor.dashboard import dashboard_app
from tests.dashboard.action_table import TABLE
from tests.django.admin_site import serving
from tests.support.dashboard import Dashboard
from tests.support.dashboard_forms import Operator, form, forms, words
from tests.support.proxy import Proxy

FORM_TYPE = "application/x-www-form-urlencoded"
TOKEN = "a token of many letters"
TABLES = (
    "job",
    "dead_letter",
    "queue",
    "paused_kind",
    "need",
    "schedule",
    "outbox",
    "outbox_parked",
    "signal",
    "message",
)


class Standalone(Operator):
    def __init__(self, request, db, proxy, stack):
        settings = {"env": {"SUPERVISOR_DATABASE_URL": proxy.conninfo}, "dashboard_token": TOKEN}
        self._client = client = stack.enter_context(Dashboard(db, **settings)).client
        headers = {"content-type": FORM_TYPE}
        super().__init__(
            lambda method, url, items: client.request(method, url, content=urlencode(items), headers=headers)
        )
        self.sign_in()

    def sign_in(self):
        assert self.send(form(self.open("/login"), "Sign in").filled(token=TOKEN)).status_code == 303

    def sign_out(self):
        self.press(self.open("/"), "Sign out")

    def history(self):
        return None


class InDjango(Operator):
    def __init__(self, request, db, proxy, stack):
        request.getfixturevalue("site")
        self._client, self._user = Client(), User.objects.create_superuser("ann")
        stack.enter_context(serving(admin.site))
        connection.close()
        connection.settings_dict.update(HOST="127.0.0.1", PORT=proxy.port)
        stack.callback(connection.close)
        super().__init__(self._ask, "/jobs")
        self.sign_in()

    def _ask(self, method, url, items):
        try:
            return self._client.generic(method, url, urlencode(items), FORM_TYPE)
        finally:
            connection.close()  # as at the end of a real request

    def sign_in(self):
        self._client.force_login(self._user)

    def sign_out(self):
        self._client.session.flush()

    def history(self):
        return list(LogEntry.objects.values_list("object_repr", flat=True))


@pytest.fixture
def proxy(db):
    with Proxy(db.conninfo) as started:
        yield started


@pytest.fixture(params=[Standalone, InDjango])
def operator(request, db, proxy):
    with ExitStack() as stack:
        yield request.param(request, db, proxy, stack)


def state(db):
    return {table: db.rows(f"select t::text from supervisor.{table} t order by 1") for table in TABLES}


def last_form(operator, row):
    """The form that carries out the command, as the operator gets to it."""
    filled = form(operator.open(row.page), row.buttons[0]).filled(**row.typed)
    for label in row.buttons[1:]:
        filled = form(operator.follow(operator.send(filled)), label)
    assert filled.action.partition("?")[0] == operator.root + row.route
    return filled


def has_input(page, values):
    typed = {name: value for name, value in values.items() if name != "id"}
    kept = ({name: one[name] for name in one.visible} for one in forms(page))
    return not typed or any(typed.items() <= fields.items() for fields in kept)


def test_every_route_that_takes_a_form_is_in_the_table(db):
    routes = dashboard_app(database_url=db.conninfo, guarded_elsewhere=True)._app.routes
    posted = {route.path for route in routes if isinstance(route, Route) and route.methods - {"GET", "HEAD"}}
    assert posted - {"/login", "/logout"} == {row.route for row in TABLE.values()}


@pytest.mark.parametrize("row", TABLE.values(), ids=TABLE)
def test_an_action_does_once_what_its_page_showed_and_a_refusal_keeps_the_form(row, operator, db, proxy):
    row.prepare(db)
    filled, before = last_form(operator, row), state(db)

    bad = operator.send(filled.filled(**row.bad))
    assert (bad.status_code, state(db)) == (400, before), words(bad.text)
    assert 'role="alert"' in bad.text
    assert has_input(bad.text, {name: value for name, value in row.bad.items() if name in row.typed}), words(bad.text)

    proxy.disconnect()
    down = operator.send(filled)
    proxy.reconnect()
    assert (down.status_code, state(db)) == (503, before), words(down.text)
    assert "Nothing was changed" in words(down.text)
    assert 'data-refresh="0"' in down.text
    assert set(filled.items) <= set(form(down.text, "Send again").items)
    assert has_input(down.text, row.typed)

    if row.meanwhile:
        db.execute(row.meanwhile)
        before = state(db)
        stale = operator.send(filled)
        assert (stale.status_code, state(db)) == (409, before), words(stale.text)
        assert row.difference in words(stale.text)
        assert has_input(stale.text, row.typed)
        operator.follow(operator.send(filled))
    assert not operator.history()

    filled = last_form(operator, row)
    first = operator.send(filled)
    assert first.status_code == 303, words(first.text)
    after, history = state(db), operator.history()
    assert after != before
    assert history != []
    assert row.answer in words(operator.follow(first))
    second = operator.send(filled)
    assert row.answer in words(operator.follow(second))
    assert (state(db), operator.history()) == (after, history)
    assert row.answer not in words(operator.follow(second)), "a reload does not show the answer again"


@pytest.mark.parametrize("name", ["run a schedule", "send a message", "cancel a job", "retry all matches"])
def test_requests_that_arrive_together_get_the_same_answer(name, operator, db):
    row = TABLE[name]
    row.prepare(db)
    filled = last_form(operator, row)

    with ThreadPoolExecutor(3) as pool:
        responses = list(pool.map(operator.send, [filled] * 3))

    assert [response.status_code for response in responses] == [303] * 3
    assert row.answer in words(operator.follow(responses[-1]))
    assert db.value("select count(*) from supervisor.message") == (name == "send a message")
    assert sum(db.statuses().values()) == (1 if name in ("run a schedule", "send a message") else 2)


def test_a_form_whose_commit_was_not_answered_can_be_sent_again(operator, db, proxy):
    row = TABLE["run a schedule"]
    row.prepare(db)
    filled, sent = last_form(operator, row), []

    def the_commit(sql):
        sent.append(sql)
        return "commit" if sql == "COMMIT" and any("note_submission" in earlier for earlier in sent) else None

    proxy.lose(the_commit)
    unsure = operator.send(filled)
    proxy.lose(None)

    assert "It is not known whether the action took effect" in words(unsure.text)
    assert row.answer in words(operator.press(unsure.text, "Send again"))
    assert db.statuses() == {"queued": 1}
    assert operator.history() in (None, ["schedule nightly"])


def test_a_form_outlasts_the_end_of_the_session(operator, db):
    row = TABLE["edit a job"]
    row.prepare(db)
    filled, before = last_form(operator, row), state(db)
    operator.sign_out()

    refused = operator.send(filled)

    assert (refused.status_code, state(db)) == (401, before)
    assert f'id="sign-in" href="{operator.root}/"' in refused.text
    assert has_input(refused.text, row.typed)
    operator.sign_in()
    assert row.answer in words(operator.press(refused.text, "Send again"))
