"""`check` compares parameters with those of the running supervisors, and commands say what to do about a change."""

import json

import pytest

from supervisor.core.db.queries.preflight import Share, declared_parameters
from supervisor.tools.preflight.former_names import step_name_conflict_of
from supervisor.tools.preflight.signatures import check_signatures
from tests.django.promises.conftest import KIND, in_processes, only_tasks, subject, ways  # noqa: F401

# ruff: noqa: F811 - the fixture

PASSES_ON = """
def logged(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)
    return wrapper
"""


def start_supervisor(subject, ttl_s=600, *, handler=None):
    """Store what a supervisor with the deployed code declares."""
    handler = handler or subject.handler
    declaration = handler.for_service(5.0)
    kinds = json.dumps({handler.kind: declaration})
    subject.db.execute("select supervisor.declare_kinds(%s, %s)", [kinds, ttl_s])


def changes(subject, queues=(), ignored=()):
    share = Share(0, 1, 0, list(queues), list(ignored), False)
    with subject.db.connect() as conn:
        findings = check_signatures(declared_parameters(conn, "supervisor"), share)
    return {group.rule: group.detail for group in findings.groups}


@ways("handler", "task")
@pytest.mark.parametrize(
    ("old", "new", "found"),
    [
        ("user: int, lang: str", "user: int", {"removed": "'lang'"}),
        ("user: int, *, lang: str = 'en'", "user: int", {"removed": "'lang'"}),
        ("user: int", "user: int, *, lang: str", {"required": "'lang'"}),
        ("user: int, lang: str = 'en'", "user: int, lang: str", {"required": "'lang'"}),
        ("user: int", "customer: int", {"removed": "'user'", "required": "'customer'"}),
        ("user: int", "user: int, lang: str = 'en'", {}),
        ("user: int, lang: str", "user: int, lang: str = 'en'", {}),
    ],
)
def test_a_parameter_that_is_gone_or_newly_required_is_found(subject, old, new, found):
    subject.deploy(parameters=old)
    start_supervisor(subject)
    assert changes(subject) == {}
    subject.deploy(parameters=new)
    assert changes(subject) == found


@ways("task")
@pytest.mark.parametrize("wrapped", [{}, {"above": PASSES_ON, "decorator": "@logged"}], ids=["plain", "decorated"])
def test_a_task_is_compared_behind_a_decorator(subject, wrapped):
    subject.deploy(parameters="user, lang, *, zone, soon=False", **wrapped)
    start_supervisor(subject)
    assert changes(subject) == {}
    subject.deploy(parameters="user, shop, *, zone, soon=False", **wrapped)
    assert changes(subject) == {"removed": "'lang'", "required": "'shop'"}


@ways("handler")
@pytest.mark.parametrize(
    ("head", "optional"),
    [
        ("@dataclasses.dataclass\nclass Item:", "str = 'en'"),
        ("class Item(pydantic.BaseModel):", "str = 'en'"),
        ("class Item(typing_extensions.TypedDict):", "'typing.NotRequired[str]'"),
    ],
    ids=["dataclass", "model", "typed dict"],
)
def test_the_fields_of_a_batchs_item_are_compared(subject, head, optional):
    def deploy(fields):
        above = f"import dataclasses, pydantic, typing, typing_extensions\n{head}\n    {fields}\n"
        subject.deploy(above=f"{above}@handler('index', batch=9)\ndef index(items: Batch[Item]): ...")

    deploy("user: int")
    start_supervisor(subject, handler=subject.module.index)
    deploy(f"user: int; lang: {optional}")
    assert changes(subject) == {}
    deploy("customer: int")
    assert changes(subject) == {"removed": "'user'", "required": "'customer'"}


@ways("handler")
def test_the_parameters_of_a_workflow_are_compared(subject):
    subject.deploy(above="@workflow('ship')\nasync def ship(user: int): ...")
    start_supervisor(subject, handler=subject.module.ship)
    subject.deploy(above="@workflow('ship')\nasync def ship(customer: int): ...")
    assert changes(subject) == {"removed": "'user'", "required": "'customer'"}


@ways("task")
def test_a_task_is_compared_behind_a_decorator_with_a_parameter_of_its_own(subject):
    wrapped = {"above": PASSES_ON.replace("wrapper(*", "wrapper(context, tenant, *"), "decorator": "@logged"}
    subject.deploy(parameters="user", **wrapped)
    start_supervisor(subject)
    assert changes(subject) == {}
    subject.deploy(parameters="customer", **wrapped)
    assert changes(subject) == {"removed": "'user'", "required": "'customer'"}


@ways("task")
def test_only_running_supervisors_and_the_chosen_kinds_count(subject):
    subject.deploy(parameters="user, stopped")
    start_supervisor(subject, ttl_s=0)
    for parameters in ("user, lang", "user"):  # a deploy is under way
        subject.deploy(parameters=parameters)
        start_supervisor(subject)
    subject.deploy(f"aliases=[{KIND!r}]", "user", name="greet")

    assert changes(subject) == changes(subject, queues=["default"]) == {"removed": "'lang'"}
    assert changes(subject, queues=["other"]) == changes(subject, ignored=[KIND]) == {}


@in_processes
def test_check_warns_with_an_empty_queue_and_succeeds(subject):
    subject.project.settings('INSTALLED_APPS += ["django.contrib.postgres"]')
    subject.deploy(parameters="user: int")
    start_supervisor(subject)
    subject.deploy(parameters="customer: int")

    findings = json.loads(subject.command("check", "--json"))["findings"]  # Django adds no warning to the output

    assert sorted((one["check"], one["level"], one["kind"]) for one in findings) == [
        ("removed", "warning", KIND),
        ("required", "warning", KIND),
    ]
    assert all("deploy in this order" in one["remedy"] for one in findings)
    assert all(one["what"].startswith(f"the {'task' if subject.is_task else 'handler'} {KIND!r} ") for one in findings)


@ways("task")
def test_check_shows_djangos_warning_about_a_query_of_the_projects_own(subject):
    subject.project.settings('INSTALLED_APPS += ["django.contrib.postgres"]')
    subject.project.write("shop/models.py", "from django.db import connection\nconnection.cursor().execute('select')")
    subject.deploy()
    # Once in manage.py, and once in the process that imports the handlers.
    assert subject.command("check").count("Accessing the database during app initialization") == 2


@only_tasks
def test_check_finds_steps_of_a_task_that_share_a_name_and_succeeds(subject):
    subject.deploy(body="await job.step('a', int, formerly='b'); await job.step('b', int, formerly='c')")
    subject.enqueue(7)
    assert step_name_conflict_of(subject.handler).detail == "'a' and 'b' are both stored as 'b'"
    assert [one["check"] for one in json.loads(subject.command("check", "--json"))["findings"]] == ["shared_in_task"]


@ways("handler", "task")
def test_a_job_with_a_removed_argument_says_how_to_run_it(subject):
    subject.deploy()
    subject.enqueue(7, lang="fr")
    subject.deploy(parameters="user: int")
    subject.drain()
    error = subject.db.value("select last_error from supervisor.jobs")
    assert error.startswith("UnknownArguments: ")
    assert ("If you removed one, restore it" in error, "newer version" in error) == (True, False)


@ways("task")
@pytest.mark.parametrize("is_declared", [False, True])
def test_commands_warn_of_a_misspelt_argument(subject, is_declared, tmp_path):
    subject.deploy()
    if is_declared:
        start_supervisor(subject)
        subject.project.write("promised.py", "")  # only the database knows the task
    (tmp_path / "lines").write_text('{"user": 1}\n{"user": 2, "lnag": "fr"}\n')
    warning = f"warning: the task {KIND} has no parameter 'lnag'"

    assert "no parameter" not in subject.command("enqueue", KIND, '{"user": 7, "lang": "fr"}')
    assert warning in subject.command("enqueue", KIND, '{"args": [7], "kwargs": {"lnag": "fr"}}')
    assert warning in subject.command("enqueue", KIND, "--lines", tmp_path / "lines")
    assert warning in subject.command("schedules", "add", "nightly", KIND, '{"lnag": "fr"}', "--every", "1h")
    assert subject.db.statuses() == {"queued": 4}


@ways("task")
def test_commands_accept_any_argument_if_the_parameters_of_a_task_are_unknown(subject):
    subject.deploy()
    subject.project.write("promised.py", "")  # neither the project nor the database knows the task
    assert "no parameter" not in subject.command("enqueue", KIND, '{"args": [], "kwargs": {"lnag": "fr"}}')
    assert subject.db.statuses() == {"queued": 1}
