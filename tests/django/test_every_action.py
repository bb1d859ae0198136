"""Every form of the dashboard and the admin: with bad input, in an outage, from a stale page, twice, and with Back."""

import html
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from urllib.parse import urlencode, urljoin

import pytest
from django.apps import apps
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client, RequestFactory
from starlette.routing import Route

from supervisor.dashboard import dashboard_app
from tests.dashboard.action_table import ADMIN_TABLE, RUN_ACTION, TABLE
from tests.django.admin_site import serving
from tests.support.dashboard import Dashboard
from tests.support.dashboard_forms import FORM_TYPE, Operator, form, forms, requests_of, words
from tests.support.jobs import enqueue
from tests.support.orders import approve, cancelled, place_orders
from tests.support.proxy import Proxy
from tests.support.registry import own_registry  # noqa: F401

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
    "gated",
)


class Standalone(Operator):
    def __init__(self, request, db, proxy, stack):
        settings = {"env": {"SUPERVISOR_DATABASE_URL": proxy.conninfo}, "dashboard_token": TOKEN}
        super().__init__(requests_of(stack.enter_context(Dashboard(db, **settings)).client))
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


class InAdmin(InDjango):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.root, self._address = "/office/0/supervisor", ""

    def open(self, path):
        self._address = self.root + path
        return super().open(path)

    def send(self, filled):
        return super().send(replace(filled, action=urljoin(self._address, filled.action)))

    def follow(self, response):
        if response.status_code != 302:
            return response.text
        return self._client.get(urljoin(self._address, response.headers["location"]), follow=True).text


@pytest.fixture
def proxy(db):
    with Proxy(db.conninfo) as started:
        yield started


@pytest.fixture(params=[Standalone, InDjango])
def operator(request, db, proxy):
    with ExitStack() as stack:
        yield request.param(request, db, proxy, stack)


@pytest.fixture
def in_admin(request, db, proxy):
    with ExitStack() as stack:
        yield InAdmin(request, db, proxy, stack)


def state(db):
    return {table: db.rows(f"select t::text from supervisor.{table} t order by 1") for table in TABLES}


def last_form(operator, row):
    """The form that carries out the command, as the operator gets to it."""
    filled = form(operator.open(row.page), row.buttons[0]).filled(**row.typed)
    for label in row.buttons[1:]:
        question = operator.send(filled)
        assert_leads_back(operator, row, question)
        filled = form(question.text, label)
    assert isinstance(operator, InAdmin) or filled.action.partition("?")[0] == operator.root + row.route
    return filled


def assert_leads_back(operator, row, response):
    """A redirect, the page's own Back and the browser's history all lead to where the operator began."""
    addresses = [response.headers.get("location")]
    if addresses == [None]:
        addresses = [re.search(r'data-posted="([^"]*)"', response.text)[1]]
        addresses += re.findall(r'href="([^"]*)"[^>]*>(?:Back|No, go back)</a>', response.text)
    assert set(map(html.unescape, addresses)) == {operator.root + (row.back or row.page)}


def let_a_colleague_act(db, row):
    if callable(row.meanwhile):
        row.meanwhile(db)
    else:
        db.execute(row.meanwhile)


def has_input(page, values):
    typed = {name: value for name, value in values.items() if name != "id"}
    kept = (
        dict(one.items) if "anyway" in one.label else {name: one[name] for name in one.visible} for one in forms(page)
    )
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
    assert_leads_back(operator, row, down)

    if row.meanwhile:
        let_a_colleague_act(db, row)
        before = state(db)
        stale = operator.send(filled)
        assert (stale.status_code, state(db)) == (409, before), words(stale.text)
        assert row.difference in words(stale.text)
        assert has_input(stale.text, row.typed)
        assert_leads_back(operator, row, stale)
        operator.follow(operator.send(filled))
    assert not operator.history()

    filled = last_form(operator, row)
    first = operator.send(filled)
    assert first.status_code == 303, words(first.text)
    if row is not TABLE["delete a job"]:  # its page is gone
        assert_leads_back(operator, row, first)
    after, history = state(db), operator.history()
    assert after != before
    assert history != []
    assert row.answer in words(operator.follow(first))
    second = operator.send(filled)
    assert row.answer in words(operator.follow(second))
    assert (state(db), operator.history()) == (after, history)
    assert row.answer not in words(operator.follow(second)), "a reload does not show the answer again"


def test_every_action_of_the_admin_is_in_the_table(in_admin, db):
    TABLE["resume a queue"].prepare(db)
    request = RequestFactory().get("/")
    request.user = User.objects.get()
    routes = {f"queue {one.items[-1][0]}" for one in forms(in_admin.open("/queue/")) if one.items[-1][0][0] == "_"}
    for model in apps.get_app_config("supervisor").get_models():
        if admin.site.is_registered(model):
            model_admin, name = admin.site.get_model_admin(model), model._meta.model_name
            routes |= {f"{name} {action}" for action in model_admin.get_actions(request)}
            routes |= {f"{name} _{button}" for button in getattr(model_admin, "commands", lambda _: ())(request)}
    assert routes == {row.route for row in ADMIN_TABLE.values()}


@pytest.mark.parametrize("row", ADMIN_TABLE.values(), ids=ADMIN_TABLE)
def test_an_action_of_the_admin_does_once_what_its_page_showed(row, in_admin, db):
    row.prepare(db)
    filled = last_form(in_admin, row)
    let_a_colleague_act(db, row)
    before = state(db)

    stale = in_admin.send(filled)

    assert row.difference in words(in_admin.follow(stale))
    assert (state(db), in_admin.history()) == (before, [])
    assert_leads_back(in_admin, row, stale)

    filled = last_form(in_admin, row)
    first = in_admin.send(filled)
    assert first.status_code == 302, words(first.text)
    if row is not ADMIN_TABLE["delete a job"]:  # its page is gone
        assert_leads_back(in_admin, row, first)
    assert row.answer in words(in_admin.follow(first))
    after, history = state(db), in_admin.history()
    assert (after != before, history != []) == (True, True)
    assert row.answer in words(in_admin.follow(in_admin.send(filled)))
    assert (state(db), in_admin.history()) == (after, history)


def test_the_admin_cancels_the_unchanged_workflows_and_offers_to_cancel_the_others(in_admin, db):
    row, ids = ADMIN_TABLE["cancel all matches"], place_orders(db, 3)
    filled = last_form(in_admin, row)
    approve(db, ids[1])

    answer = in_admin.send(filled).text

    assert (cancelled(db), "Cancelled: 2" in words(answer)) == ([ids[0], ids[2]], True)
    assert_leads_back(in_admin, row, in_admin.send(form(answer, f"Cancel job {ids[1]} anyway")))
    assert cancelled(db) == ids


def test_select_all_in_the_admin_reaches_no_job_that_is_newer_than_its_page(in_admin, db):
    shown = enqueue(db, "k", count=2)
    page = in_admin.open("/job/")
    enqueue(db, "k")
    in_admin.press(page, RUN_ACTION, action="cancel", _selected_action=shown, select_across=1)
    assert cancelled(db) == shown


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
