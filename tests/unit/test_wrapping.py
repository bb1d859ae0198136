"""A command in wrapped output still works when it is copied."""

import pytest

from supervisor.tools.cli.output import wrap_with_hanging_indent


def test_a_long_query_is_wrapped_between_arguments_but_not_inside_quotes():
    wrapped = wrap_with_hanging_indent("`select f('first, second', 12345)`", 2, 20)
    assert wrapped.splitlines() == ["`select f('first, second',", "  12345)`"]


@pytest.mark.parametrize(
    "command", ["`supervisor jobs retry --kind mail`", "`select stop(pid), pid from sessions where idle`"]
)
def test_a_command_whose_beginning_could_run_alone_stays_on_one_line(command):
    assert wrap_with_hanging_indent(f"run {command}", 2, 20).splitlines() == ["run", command]
