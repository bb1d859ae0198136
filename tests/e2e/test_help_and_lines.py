"""The help follows convention, and `enqueue --lines` adds all jobs of a file or none."""

import json
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from manual.reference.commands import commands
from supervisor.core.db.queries.status import EndedCounts, QueueDepth
from supervisor.tools.cli import output, payload_file, status
from supervisor.tools.cli.app import run
from supervisor.tools.cli.help_page import EXAMPLES
from tests.support.database import Database

Enqueue = Callable[..., tuple[int, str]]


def test_each_command_answers_to_h_and_shows_no_value_for_a_flag(capsys: pytest.CaptureFixture[str]) -> None:
    for words in commands():
        assert run([*words.split()[1:], "-h"], "supervisor") == 0
        shown = capsys.readouterr().out
        assert "Usage:" in shown
        assert [odd for odd in ("<bool>", "[[", "<list[", " range>", "<=x", "x>=") if odd in shown] == [], words


@pytest.mark.parametrize(
    ("words", "order"),
    [
        ("enqueue", ["--lines", "─ Unique jobs", "--on-conflict", "─ Database and settings", "Examples:"]),
        ("jobs retry", ["--rehearse", "─ Filters", "--older-than", "supervisor jobs retry 41 42"]),
    ],
)
def test_a_long_help_has_groups_and_examples(capsys: pytest.CaptureFixture[str], words: str, order: list[str]) -> None:
    assert run([*words.split(), "--help"], "supervisor") == 0
    assert sorted(order, key=capsys.readouterr().out.index) == order


def test_each_example_is_a_valid_command_line() -> None:
    known = commands()
    for words, examples in EXAMPLES.items():
        for example in examples:
            assert known[f"supervisor {words}"].make_context(words, shlex.split(example)).args == []


@pytest.fixture
def enqueue(db: Database, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Enqueue:
    def give(content: bytes, *options: str) -> tuple[int, str]:
        (file := tmp_path / "jobs.jsonl").write_bytes(content)
        code = run(["enqueue", "k", "--lines", str(file), "--database-url", db.conninfo, *options], "supervisor")
        return code, "".join(capsys.readouterr())

    return give


def test_each_line_becomes_a_job_however_the_file_was_saved(db: Database, enqueue: Enqueue) -> None:
    text = '\r\n{"n": "a\u2028b"}\r\n  \n\ufeff{"n": 2}'
    for encoding in ("utf-8", "utf-8-sig"):
        assert enqueue(text.encode(encoding), "--queue", "bulk") == (0, "2 jobs enqueued\n")
    assert enqueue(b"\n") == (0, "0 jobs enqueued\n")
    stored = db.rows("select queue, payload from supervisor.job order by id")
    assert stored == [("bulk", {"n": "a\u2028b"}), ("bulk", {"n": 2})] * 2


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_a_file_in_another_encoding_is_refused_with_the_remedy(db, enqueue, encoding):
    code, said = enqueue('{"n": "Zoë"}\r\n{"n": 2}\r\n'.encode(encoding))
    assert (code, "save it as UTF-8" in said, db.value("select count(*) from supervisor.job")) == (2, True, 0), said


@pytest.mark.parametrize("bad", [b'{"n": ', b"[1]", b'{"n": "\xe9"}', b'{"n": "\\u0000"}', b'{"n": [1]}'])
def test_a_bad_line_is_named_and_no_job_is_added(db: Database, enqueue: Enqueue, bad: bytes) -> None:
    code, said = enqueue(b'{"n": 1}\n\n' + bad + b'\n{"n": 4}\n', "--unique-key", "k:{n}")
    assert (code, "line 3" in said, "No job was enqueued" in said) == (2, True, True), said
    assert db.value("select count(*) from supervisor.job") == 0


@pytest.mark.parametrize("content", [b'"{""n"":1}"\r\n', b"PK\3\4\x14\0\6\0\x08\0\xff"], ids=["csv", "xlsx"])
def test_a_spreadsheet_is_refused_as_such(enqueue, content):
    code, said = enqueue(content)
    assert (code, "spreadsheet" in said) == (2, True), said


def test_lines_whose_unique_key_is_taken_are_reported(enqueue: Enqueue) -> None:
    content = b'{"n": 1}\n{"n": 2}\n{"n": 1}\n'
    _, said = enqueue(content, "--unique-key", "a:{n}")
    assert said == "2 jobs enqueued; 1 skipped, because another job holds the unique key (first on line 3)\n"
    answer = json.loads(enqueue(content, "--unique-key", "b:{n}", "--json")[1])
    assert [(one["line"], one["created"]) for one in answer["jobs"]] == [(1, True), (2, True), (3, False)]


def test_a_replacement_and_a_conflict_are_reported_with_their_lines(db: Database, enqueue: Enqueue) -> None:
    options = ("--unique-key", "a:{n}", "--on-conflict")
    assert enqueue(b'{"n": 1}\n{"n": 1}', *options, "replace")[1].startswith("1 job enqueued; 1 replaced the job")
    held = "supervisor: line 3: unique key 'a:1' is held by job 1. No job was enqueued\n"
    assert enqueue(b'{"n": 2}\n\n{"n": 1}', *options, "raise") == (1, held)
    assert "line 2: unique key 'a:2' is also on line 1" in enqueue(b'{"n": 2}\n{"n": 2}', *options, "raise")[1]
    assert db.value("select count(*) from supervisor.job") == 1


def test_braces_in_a_value_are_not_filled_again(db: Database, enqueue: Enqueue) -> None:
    assert enqueue(b'{"n": "{m}", "m": 1}', "--unique-key", "a:{n}") == (0, "1 job enqueued\n")
    assert db.value("select unique_key from supervisor.job") == "a:{m}"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("directory", [".", "missing"])
def test_lines_are_the_same_in_memory_in_a_file_and_without_a_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, encoding: str, directory: str
) -> None:
    (file := tmp_path / "jobs").write_bytes('{"n":"é😀"}\r\n\r{"n":3}\r\n\n{"n":5}\r{"n":6}'.encode(encoding))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / directory))
    for size in range(4, 50):
        monkeypatch.setattr(payload_file, "_IN_MEMORY_BYTES", size)
        with payload_file.read_payloads(str(file), lambda _: None) as payloads:
            found = {line: json.loads(payloads[position])["n"] for position, line in enumerate(payloads.lines)}
        assert found == {1: "é😀", 3: 3, 5: 5, 6: 6}


def test_lines_that_lack_an_argument_of_the_key_get_a_warning(enqueue: Enqueue) -> None:
    code, said = enqueue(b'{"n": 1}\n\n{"m": 2}\n{"m": 3}\n', "--unique-key", "m:{n}")
    assert (code, "line 3 (and 1 more): 'n' is missing, so unique_key keeps the text {n}" in said) == (0, True), said


def test_the_help_names_a_range_that_is_still_enforced(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["status", "-h"], "supervisor") == 0
    assert "From 0 to 1,000." in " ".join(capsys.readouterr().out.replace("│", " ").split())
    assert run(["status", "--dead", "1001"], "supervisor") == 2
    assert "--dead" in capsys.readouterr().err


@pytest.mark.parametrize(("terminal", "shown"), [(True, "about 42,800"), (False, "10,000+")])
def test_status_shows_an_estimate_on_a_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, terminal: bool, shown: str
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    queue = QueueDepth("q", due=10_000, at_least=["due"], due_estimate=42_826, due_margin=428)
    status._show_queues(output.console(), [queue], EndedCounts())
    assert shown in capsys.readouterr().out
