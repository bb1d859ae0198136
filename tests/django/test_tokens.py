"""With a backend that signs a token for each connection, every process works across an expiry and a disconnect."""

import asyncio
import threading
from itertools import count

import httpx
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict

from bench.tools.ports import free_port
from supervisor.core.adapters.django import conninfo_of, may_sign_tokens, with_password_of
from supervisor.core.db.connections import server_choice
from supervisor.core.runtime import secrets, tokens
from supervisor.django import tokens as django_tokens
from tests.support.django_projects import Project
from tests.support.jobs import enqueue, wait_done
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

BACKEND = """
import asyncio
from pathlib import Path
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        assert asyncio._get_running_loop() is None
        return super().get_connection_params() | {"password": Path(__file__).with_name("token").read_text()}
"""
SIGNS_WHEN_CONNECTING = """
from pathlib import Path
from django.db.backends.postgresql import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_new_connection(self, params):
        return super().get_new_connection(params | {"password": Path(__file__).with_name("token").read_text()})
"""
TASKS = """
import os
from supervisor import Job, handler

@handler("in_transaction", max_attempts=1)
def in_transaction(job: Job) -> None:
    with job.transaction() as conn:
        conn.execute("select")

@handler("in_new_process", max_attempts=1, isolated=True)
async def in_new_process() -> None: ...
"""


class Provider:
    """The login of a project, whose tokens expire on demand."""

    def __init__(self, db, roles, place):
        self._db, self._numbers = db, count()
        self.file = place / "signing" / "token"
        self.user = roles.name_of(roles.login("worker", "operator"))
        self.project = Project(place, db)
        self.project.write("signing/__init__.py", "")
        self.project.write("signing/base.py", BACKEND)
        self.project.write("shop/tasks.py", TASKS)
        changes = {"ENGINE": "signing", "USER": self.user, "HOST": str(db.server.dir), "OPTIONS": {}}
        self.project.settings(f'DATABASES["default"].update({changes})')
        self.expire()

    def expire(self):
        self.file.write_text(token := f"signed-token-{next(self._numbers)}")
        self._db.server.execute(f"alter role \"{self.user}\" password '{token}'")

    def disconnect(self):
        self._db.server.execute(f"select pg_terminate_backend(pid) from pg_stat_activity where usename = '{self.user}'")


@pytest.fixture
def provider(db, roles, tmp_path):
    return Provider(db, roles, tmp_path)


def test_the_supervisor_its_workers_and_its_dashboard_get_new_tokens(db, provider, tmp_path):
    port = free_port()
    running = Service(
        db,
        handlers="supervisor.django.handlers",
        under=("sh", "-c", 'exec "$0" -m django supervisor run'),
        env={"DJANGO_SETTINGS_MODULE": "settings", "PYTHONPATH": f"{tmp_path}:{ROOT}"},
        processes=1,
        dashboard_port=port,
    )
    del running.env["SUPERVISOR_DATABASE_URL"]

    def dashboard_works():
        try:
            return "in_transaction" in httpx.get(f"http://127.0.0.1:{port}/jobs/{job_id}", trust_env=False).text
        except httpx.TransportError:
            return False

    with running:
        running.wait_ready()
        provider.expire()
        provider.disconnect()
        [job_id], _ = enqueue(db, "in_transaction"), enqueue(db, "in_new_process")
        wait_done(db, 2)
        wait_until(dashboard_works, 60, rest_s=0.2)
        assert not running.events("token.not_fetched")

        provider.file.unlink()
        provider.disconnect()
        running.wait_event("token.not_fetched")
        enqueue(db, "in_transaction", max_attempts=3)
        wait_done(db, 3)
        assert running.stop() == 0

    assert "signed-token" not in str(running.log)
    assert "password authentication failed" not in str(running.log)


def test_the_projects_dashboard_keeps_its_connections_when_the_token_changes(db, provider):
    code = f"""
import psycopg
from types import SimpleNamespace
from django.test import RequestFactory
from supervisor.dashboard.permissions import Permissions
from supervisor.django.dashboard_bridge import respond

server = psycopg.connect({db.server.superuser_conninfo()!r}, autocommit=True)
sessions = "from pg_stat_activity where usename = '{provider.user}'"
for number in range(12):
    if number == 11:
        print(server.execute("select count(pg_terminate_backend(pid, 10000)) " + sessions).fetchone()[0])
    open({str(provider.file)!r}, "w").write(f"request-{{number}}")
    server.execute(f'''alter role "{provider.user}" password 'request-{{number}}' ''')
    request = RequestFactory().get("/jobs/1")
    request.user = SimpleNamespace(get_username=lambda: "ann")
    assert b"in_transaction" in respond(request, "", "/jobs/1", "default", Permissions(None)).content
"""
    enqueue(db, "in_transaction")

    assert 1 <= int(provider.project.shell(code).split()[-1]) <= 4


def test_only_the_password_is_renewed_and_only_for_another_backend(django_conn):
    address = conninfo_of(django_conn)
    assert not may_sign_tokens(django_conn)
    django_conn.settings_dict["PASSWORD"] = "new"
    assert conninfo_to_dict(with_password_of(django_conn, address)) == conninfo_to_dict(address) | {"password": "new"}
    with pytest.raises(ValueError, match="another dbname"):
        with_password_of(django_conn, f"{address} dbname=tenant")


async def test_a_backend_that_hangs_is_asked_once_and_delays_connections_briefly(monkeypatch):
    asked, answer = [], threading.Event()

    def hang(alias, address):
        asked.append(alias)
        answer.wait()
        return "password=second-token"

    monkeypatch.setattr(django_tokens, "with_new_token", hang)
    monkeypatch.setattr(tokens, "_FIRST_WAIT_S", 0.1)
    source = tokens.TokenSource("default", "password=first-token")
    try:
        await asyncio.gather(source.renew_async(), source.renew_async(), asyncio.to_thread(source.renew))
        assert source.read().text == "password=first-token"
    finally:
        answer.set()

    wait_until(lambda: source.read().text == "password=second-token")
    assert asked == ["default"]


def test_only_recent_tokens_are_kept_for_masking(monkeypatch):
    monkeypatch.setattr(secrets, "_known", known := set())
    source = tokens.TokenSource("default", "password=first-token")

    for number in range(1000):
        source.adopt(f"password=token-{number:04} sslpassword=of-the-key")

    assert len(known) < 100
    assert secrets.mask("token-0999 token-0998 of-the-key") == "*** *** ***"


def test_failing_connections_share_a_token_for_a_few_seconds(monkeypatch):
    fetches = []
    address = f"postgresql://app:first@127.0.0.1:{free_port()}/none"
    monkeypatch.setattr("supervisor.django.tokens.with_new_token", lambda *_: fetches.append(1) or address)
    source = tokens.TokenSource("default", address)
    monkeypatch.setattr(server_choice, "_source_of", lambda _: source)
    for reuse_s, total in ((0, 5), (3600, 6)):
        monkeypatch.setattr(tokens, "_REUSE_S", reuse_s)
        for _ in range(5):
            with pytest.raises(psycopg.OperationalError):
                server_choice.ServerConnection.connect(address)
        assert len(fetches) == total


@pytest.mark.parametrize("words", [["migrate"], ["supervisor", "status"]])
def test_a_backend_that_signs_in_get_new_connection_is_told_the_way_around(db, provider, words):
    db.execute(f'grant create on schema public to "{provider.user}"')
    provider.project.write("signing/base.py", SIGNS_WHEN_CONNECTING)

    assert "Add it in get_connection_params" in provider.project.manage(*words, code=1)


def test_a_backend_that_overrides_get_new_connection_for_another_reason_works(provider):
    method = "    def get_new_connection(self, params):\n        return super().get_new_connection(params)\n"
    provider.project.write("signing/base.py", BACKEND + method)

    provider.project.manage("supervisor", "status")
