"""MCP answers stay within their limit and name what they leave out."""

import json

import pytest

from supervisor.core.runtime import exit_codes
from supervisor.tools.cli.app import app, run
from supervisor.tools.cli.mcp_answers import to_limited_json
from supervisor.tools.cli.mcp_tools import READ_COMMANDS, WRITE_COMMANDS, build_tools
from tests.support.sizes import FULL


def test_a_short_document_stays_as_it_is():
    document = {"jobs": [{"id": 1, "error": "é" * 100}]}
    assert json.loads(to_limited_json(document, 1000)) == document


def test_long_texts_keep_both_ends_and_long_lists_their_beginning():
    made = json.loads(to_limited_json({"error": "begin" + "x" * 9000 + "end", "ids": list(range(500))}, 6000))
    assert made["error"].startswith("begin")
    assert made["error"].endswith("end")
    assert made["ids"] == list(range(100))
    assert made["left_out"] == {"error": 5008, "ids": 400}


@pytest.mark.parametrize(
    "document",
    [
        {"jobs": [{"payload": {str(key): "\x00" * 50 for key in range(1000)}}] * (1000 if FULL else 120)},
        {"k" * 90_000: 1},
        {"text": '"\\' * 90_000},
    ],
)
def test_nothing_makes_an_answer_longer_than_allowed(document):
    made = to_limited_json(document, 2000)
    assert len(made) <= 2000
    assert {"left_out", "cut_after"} & json.loads(made).keys()


def test_each_tool_describes_itself_and_its_arguments():
    for tool in build_tools(app, READ_COMMANDS + WRITE_COMMANDS):
        assert tool.text
        for name, one in tool.arguments.model_json_schema()["properties"].items():
            assert one.get("description"), (tool.name, name)


def test_values_are_never_options():
    [retry, pause] = build_tools(app, ("jobs reschedule", "queues pause"))
    assert pause.command_line({"queue": "--yes"}) == ["queues", "pause", "--json", "--", "--yes"]
    words = retry.command_line({"in": "5m", "ids": [4, 5], "kind": None})
    assert words == ["jobs", "reschedule", "--in=5m", "--json", "--", "4", "5"]


def test_without_its_package_the_command_names_the_remedy(monkeypatch, capsys):
    monkeypatch.setattr("supervisor.tools.cli.mcp.find_spec", lambda _name: None)
    assert run(["mcp"], "supervisor") == exit_codes.CONFIG
    assert " 'mcp>=" in capsys.readouterr().err
