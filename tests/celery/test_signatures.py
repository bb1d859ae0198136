"""Reading a task's parameters changes nothing, and `check` is sure of a misfit only if nothing can change the call."""

import functools
import json

import pytest
from celery import Celery, Task, signals
from django.utils.functional import SimpleLazyObject
from flask import current_app

from supervisor import enqueue, on_worker_start
from supervisor.celery.signature import signature_of
from supervisor.core.model.hooks import hooks
from supervisor.core.model.parameters import parameters_of
from tests.celery.helpers import command

SURPLUS = json.dumps({"args": [7], "kwargs": {"request_id": "r1"}})


@pytest.fixture
def app():
    with Celery("signatures", set_as_current=False, fixups=[]) as app:
        yield app


@pytest.fixture
def no_receivers(monkeypatch):
    monkeypatch.setattr(hooks(), "life", [])
    for name, member in vars(signals).items():
        if isinstance(member, signals.Signal):
            monkeypatch.setattr(signals, name, signals.Signal(name=name))


def test_the_defaults_of_a_task_are_left_alone(app):
    loaded, numbers = [], iter([1, 2])
    lazy = SimpleLazyObject(lambda: loaded.append("site"))

    @app.task(shared=False)
    def export(user, flask_app=current_app, site=lazy, ids=numbers, lang="en"): ...

    arguments = signature_of("export", export).arguments

    assert (loaded, list(numbers)) == ([], [1, 2])
    assert arguments["lang"] == {"position": 4, "default": "en"}
    assert dict(arguments["flask_app"]) == {"position": 1}


@pytest.mark.parametrize(
    ("signal", "sender", "effect"),
    [
        ("task_prerun", None, "likely_fails"),
        ("task_prerun", "greet", "likely_fails"),
        ("task_received", None, "likely_fails"),
        ("worker_process_init", None, "fails"),
        ("after_setup_task_logger", None, "fails"),
        ("task_prerun", "other", "fails"),
        ("task_postrun", None, "fails"),
    ],
)
@pytest.mark.usefixtures("no_receivers")
def test_a_call_may_fit_if_a_receiver_could_change_it(app, signal, sender, effect):
    def takes_a_user(user): ...

    app.task(name="greet", shared=False)(takes_a_user)
    app.task(name="other", shared=False)(takes_a_user)
    signature = signature_of("greet", app.tasks["greet"])

    getattr(signals, signal).connect(lambda **_: None, sender=app.tasks.get(sender), weak=False)

    assert signature.mismatch(SURPLUS).effect == effect
    assert signature.mismatch('{"args": [7]}') is None


@pytest.mark.usefixtures("no_receivers")
def test_a_start_hook_is_no_excuse(app):
    @app.task(shared=False)
    def greet(user): ...

    on_worker_start(lambda: None)

    assert signature_of("greet", greet).mismatch(SURPLUS).effect == "fails"


@pytest.mark.usefixtures("no_receivers")
def test_a_class_or_decorator_excuses_only_what_it_may_be_meant_to_change(app):
    class InContext(Task):
        def __call__(self, *args, **kwargs): ...

    def greet(customer): ...

    with_class = signature_of("class", app.task(name="class", base=InContext, shared=False)(greet))
    wrapper = functools.wraps(greet)(lambda *args, **kwargs: None)
    decorated = signature_of("decorated", app.task(name="decorated", shared=False)(wrapper))

    calls = ('{"kwargs": {"user": 7}}', SURPLUS, "{}")
    assert [with_class.mismatch(call).effect for call in calls] == ["fails", "likely_fails", "fails"]
    assert [decorated.mismatch(call).effect for call in calls] == ["likely_fails", "likely_fails", "may_fail"]


def test_check_compares_the_parameters_with_those_of_a_running_supervisor(app, db):
    @app.task(shared=False)
    def add(x, old): ...

    parameters = parameters_of(signature_of("add", add))
    db.execute("select supervisor.declare_kinds(%s, 600)", [json.dumps({"add": {"parameters": parameters}})])

    findings = json.loads(command(db, "check", "--json").stdout)["findings"]

    changes = {finding["check"]: finding["detail"] for finding in findings if finding["of"] == "tasks"}
    assert changes == {"removed": "'old'", "required": "'y'"}


def test_check_only_warns_of_such_a_call(db):
    job = enqueue(db.connect(), "add", {"args": [1, 2], "kwargs": {"request_id": "r1"}}).id

    done = command(db, "check", "--json", "--fail-on", "problem", SHOP_SIGNALS="task_prerun")

    findings = [finding for finding in json.loads(done.stdout)["findings"] if finding["of"] == "jobs"]
    assert ([(finding["check"], finding["examples"]) for finding in findings], done.returncode) == (
        [("changed_call", [job])],
        0,
    )
    assert command(db, "check", SHOP_SIGNALS="task_prerun").returncode == 3
