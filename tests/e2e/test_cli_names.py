"""Commands print names as they are: no markup, no emoji, and no control character."""

import pytest

from tests.support.cli import (
    Cli,
    cli,  # noqa: F401
)
from tests.support.database import Database

NAME = "t:100:m [bold]a[/x]  \u0645\u200c\u06cc\u3000b"


@pytest.mark.parametrize(
    "commands",
    [
        [("queues", "pause", NAME), ("queues", "set", NAME, "--max-running=2"), ("queues", "list"), ("status",)],
        [("needs", "close", NAME), ("needs", "list"), ("needs", "open", NAME)],
        [("schedules", "run", NAME), ("schedules", "add", NAME, "k", "--cron=0 8 * * *"), ("schedules", "pause", NAME)],
        [("jobs", "list"), ("jobs", "show", "1"), ("jobs", "story", "1"), ("queues", "resume", NAME)],
    ],
)
def test_each_answer_has_the_name_as_it_was_given(cli: Cli, db: Database, commands: list[tuple[str, ...]]) -> None:  # noqa: F811
    db.execute("select supervisor.enqueue(%s, queue => %s)", [NAME, NAME])
    for words in commands:
        ran = cli(*words)
        assert NAME in ran.out + ran.err, words


def test_an_error_passes_no_control_character(cli: Cli) -> None:  # noqa: F811
    ran = cli("enqueue", "k", '{"\\u001b[2J": NaN}')
    assert "[2J" in ran.err
    assert "\x1b" not in ran.err
