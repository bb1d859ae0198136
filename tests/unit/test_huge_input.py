"""Input that could fill the memory is refused before all of it is read. Other huge input gets its limit's message."""

from typing import Any

import pytest

from supervisor import Backoff, NewJob, Snooze, handler
from supervisor.errors import InvalidJob, SettingsInvalid
from supervisor.settings import Settings
from supervisor.testing import run as run_handler
from supervisor.tools.cli.app import run
from supervisor.tools.cli.enqueue import payload_text


def test_a_huge_payload_or_file_of_keys_is_refused(monkeypatch, tmp_path):
    with (tmp_path / "huge").open("w+") as huge:
        huge.truncate(300 * 2**20)
        monkeypatch.setattr("sys.stdin", huge)
        with pytest.raises(InvalidJob, match="larger than"):
            payload_text("-")
    monkeypatch.setenv("SUPERVISOR_PAYLOAD_KEYS_FILE", huge.name)
    with pytest.raises(SettingsInvalid, match="larger than"):
        Settings.load()


@pytest.mark.parametrize("option", ["in_", "timeout", "start_within", "unique_for"])
def test_a_duration_that_no_float_can_hold_gets_the_message_of_its_limit(option):
    with pytest.raises(InvalidJob, match=f"{option}: must be .* at most"):
        NewJob("k", {}, **{option: 10**400})


@pytest.mark.parametrize("make", [Snooze, Backoff])
def test_so_does_a_delay(make):
    with pytest.raises(ValueError, match="must be"):
        make(10**400)


def test_a_depth_that_no_serializer_can_follow_gets_the_message_of_its_limit():
    deep = []
    for _ in range(50_000):
        deep = [deep]

    @handler("huge.deep", result_for=60)
    def echo(value: Any) -> Any:
        return deep

    with pytest.raises(InvalidJob, match="nested deeper than 128 levels"):
        echo.new_job(deep)
    assert "nested deeper than 128 levels" in run_handler(echo, 1).error


@pytest.mark.parametrize(
    "command",
    ["jobs show", "jobs retry 1", "jobs hand-on 1", "jobs list --before", "outbox drop", "outbox list --after"],
)
def test_an_id_beyond_bigint_is_a_usage_error(capsys, command):
    assert run([*command.split(), str(10**30)], "supervisor") == 2
    assert "an id is at most 9223372036854775807" in capsys.readouterr().err
