"""A list or a duration that users type means what it seems to say, or gets a warning or an error with the cause."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from supervisor.core.runtime.durations import parse_seconds
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings, variable
from supervisor.tools.cli import plan
from supervisor.tools.cli.app import run
from supervisor.tools.cli.error_report import CommandFailed
from tests.support.advice import advised

UNCLEAR = {
    ("queues", "critical*4,default"): (
        *("critical default", "critical*4;default", "critical:4,default", "critical,4,default", "critical=4"),
        *("4*critical", "mail.*", "*.mail", "mail*,default", "*,-bulk", "\u201ca\u201d,b"),
    ),
    ("exclude_queues", "a,b"): ("video reports", "video.*", "-video"),
    ("keep_history_by", "kind:ping=1h,"): ("kind:ping=1h;queue:billing=365d",),
    ("keep_dead_by", "kind:ping=1h,"): ("kind:ping=1h queue:billing=365d", "kind:mail.*=1h"),
    ("consume", "topic=kind,"): ("orders=order;payments=payment", "orders payments=event"),
    ("direct_hosts", "a,b"): ("one two",),
    ("dashboard_allowed_hosts", "a,b"): ("https://jobs.example.com", ".example.com", "*.example.com"),
}


@pytest.mark.parametrize(("field", "form", "text"), [(*key, text) for key, texts in UNCLEAR.items() for text in texts])
def test_an_unclear_list_is_refused_with_the_right_form(monkeypatch, field, form, text):
    if field == "consume":
        monkeypatch.setenv("SUPERVISOR_CONSUME_URL", "nats://127.0.0.1")
        monkeypatch.setenv("SUPERVISOR_CONSUMER", "billing")
    with pytest.raises(SettingsInvalid, match=f"{variable(field)}=.*write {re.escape(form)}"):
        Settings.load(**{field: text})
    monkeypatch.setenv(variable(field), text)
    with pytest.raises(SettingsInvalid, match=f"{variable(field)}=.*write {re.escape(form)}"):
        Settings.load()


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("critical*4, default,*", ["critical", "default", "*"]),
        ("mail,**2", ["mail", "*"]),
        ('["critical default", "tenant:4"]', ["critical default", "tenant:4"]),
        ("0,1,2", ["0", "1", "2"]),
        ("tenant:acme,eu-1/größe", ["tenant:acme", "eu-1/größe"]),
    ],
)
def test_a_clear_list_of_queues_is_read(text, names):
    assert [queue.name for queue in Settings.load(queues=text).queues] == names


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ("schedules skip --until now --prefix a --prefix=b", "--prefix is given 2 times"),
        ("run --queues a --queues b", "--queues is given 2 times"),
        ("jobs list --kind a --kind b", "--kind is given 2 times"),
        ("--database a --database b status", "--database is given 2 times"),
        ("--database a status --database b", "given twice"),
        ("check --import-network --no-import-network", "exclude each other"),
        ("jobs reschedule 1 --in soon --in soon", "--in"),
    ],
)
def test_no_value_of_a_repeated_option_is_ignored(capsys: pytest.CaptureFixture[str], words: str, said: str) -> None:
    assert run(words.split(), "supervisor") == 2
    error = capsys.readouterr().err
    assert said in error
    assert ("times" in error) == ("times" in said), "the same value may be repeated"


def test_a_list_in_an_option_for_one_name_gets_a_warning(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["jobs", "list", "--queue", "mail,billing", "--within", "soon"], "supervisor") == 2
    assert "--queue takes one name, so 'mail,billing' is not read as a list" in capsys.readouterr().err


def test_a_number_without_a_unit_after_hours_gets_a_warning() -> None:
    assert (parse_seconds("90"), parse_seconds("1m30"), parse_seconds("1h30m")) == (90, 90, 5400)
    with advised("write 1h30m"):
        assert parse_seconds("1h30") == 3630


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("text", ["7\n12\n\n", "\r\n7 \r\n\r\n12", '"7"\r"12"\r'])
def test_a_plan_may_have_been_saved_by_an_editor(tmp_path: Path, text: str, encoding: str) -> None:
    (file := tmp_path / "plan").write_bytes(text.encode(encoding))
    assert plan.read(str(file)) == {7, 12}


def test_a_plan_with_another_line_is_refused_with_its_number(tmp_path: Path) -> None:
    (file := tmp_path / "plan").write_text("7\n\n8,9\n")
    with pytest.raises(CommandFailed, match="no id in line 3"):
        plan.read(str(file))


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_a_command_prints_a_warning_as_a_plain_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["enqueue", "k", "[", "--in", "1h30"], "supervisor") == 2
    assert capsys.readouterr().err.startswith("supervisor: duration '1h30': ")


@pytest.mark.parametrize("setup", ["", "from supervisor.core.runtime import log; log.configure('json')"])
def test_warnings_name_the_handler_and_stop_no_program_that_makes_them_errors(setup: str) -> None:
    program = f"""{setup}
from supervisor import handler
@handler("mail", queue="a,b", needs="stripe, s3", cron="*/45 12 * * *")
def mail() -> None: ...
"""
    done = subprocess.run([sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=True)
    starts = ("handler 'mail': queue=", "handler 'mail': needs=", "schedule 'mail': */45")
    assert [start for start in starts if start not in done.stderr] == []
    assert (done.stdout, done.stderr.count("input.doubtful")) == ("", 3 if setup else 0)
