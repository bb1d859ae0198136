"""Every option, function and command has a row, and the reference explains each cell that differs."""

import inspect
import re

import pytest
from typer.main import get_command

import supervisor
from supervisor import schedules, testing
from supervisor.tools.cli.app import app
from tests.django.promises.table import COVERED, DIFFERENCES
from tests.support.service import ROOT


def takes_a_job(function):
    types = [str(annotation) for name, annotation in function.__annotations__.items() if name != "return"]
    return function is not supervisor.handler and re.search(r"Handler\[|NewJob|Enqueued|JobsOrIds", " ".join(types))


def commands_with_a_payload(command, *words):
    if any(parameter.metavar in ("[PAYLOAD-JSON]", "[ARGUMENTS-JSON]") for parameter in command.params):
        yield " ".join(words)
    for name, member in getattr(command, "commands", {}).items():
        yield from commands_with_a_payload(member, *words, name)


def test_each_option_function_and_command_has_a_row(request):
    for path in request.path.parent.glob("test_*.py"):  # a row is recorded when pytest collects its file
        assert pytest.Module.from_parent(request.session, path=path).obj
    options = {f"{name}=" for name in inspect.signature(supervisor.handler).parameters} - {"kind="}
    public = {name: getattr(module, name) for module in (supervisor, schedules, testing) for name in module.__all__}
    functions = {f"{name}()" for name, value in public.items() if inspect.isfunction(value) and takes_a_job(value)}

    assert {*options, *functions, *commands_with_a_payload(get_command(app))} == COVERED


def test_the_reference_gives_the_reason_for_each_difference():
    page = " ".join((ROOT / "docs/reference/django.md").read_text().split())
    assert [reason for reason in DIFFERENCES.values() if reason not in page] == []
