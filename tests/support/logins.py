"""Gives each service and command of the tests the least rights that docs/reference/roles.md says it needs.

    the owner's address --as_documented("jobs", "retry")--> the address of a login that is only an operator

Each server has one login for each set of roles (servers.py). A database grants the rights when the first login is asked
for, so tests without a service or a command pay nothing. The logins may use all tables of the schema `public`, as a
user would arrange it for the tables of the application.

Always true: a command that the page does not name fails the test. The owner stays only where the page says so, or where
the schema is not that of this release: then no role has rights to it yet.

Elsewhere: roles that a test makes and drops itself (roles.py).
"""

import functools
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import pytest

from tests.support.database import SCHEMA, Database
from tests.support.servers import LOGINS, ROLE

PAGE: Final = Path(__file__).resolve().parents[2] / "docs" / "reference/roles.md"
OWNER: Final = "owner"
_OWNERS_ADDRESS: Final = re.compile(rf"(?<=://){ROLE}(?=:)|(?<=\buser=){ROLE}\b")


@functools.cache
def documented() -> dict[tuple[str, ...], str]:
    """The roles of each command, from the page: ("jobs", "retry", "--rehearse") -> "operator worker"."""
    section = PAGE.read_text().partition("\n## Commands\n")[2].partition("\n## ")[0]
    return {
        tuple(command.split()): " ".join(re.findall(r"`supervisor_(\w+)`", roles)) or OWNER
        for roles, commands in re.findall(r"^\| (.+?) \| (`.+) \|$", section, re.MULTILINE)
        for command in re.findall(r"`(.+?)`", commands)
    }


def roles_of(words: Sequence[str]) -> str | None:
    """The roles that the page gives to the command *words*. None if it names no such command."""
    given = [word.partition("=")[0] for word in words]

    def fits(command: tuple[str, ...]) -> bool:
        names = [word for word in command if not word.startswith("--")]
        return given[: len(names)] == names and set(command) <= set(given)

    found = max(filter(fits, documented()), key=len, default=None)
    return documented()[found] if found else None


def as_login(db: Database, address: str, roles: str, schema: str = SCHEMA) -> str:
    """Return *address* with the login of *roles* in the place of the owner. Other addresses stay as they are."""
    ours = Database.at(db.conninfo) is not None and db.name in address and _OWNERS_ADDRESS.search(address)
    if roles == OWNER or not ours or not db.grant_roles(schema):
        return address
    return _OWNERS_ADDRESS.sub(LOGINS[roles], address, count=1)


def as_documented(env: dict[str, str], words: Sequence[str]) -> dict[str, str]:
    """Return *env* for the command *words*. In the address of a test's database, the login is that of the page."""
    db = Database.at(env.get("SUPERVISOR_DATABASE_URL", ""))
    roles = roles_of(words)
    if db is None or (roles is None and not _is_command(words)):
        return env
    if roles is None:
        pytest.fail(f"docs/reference/roles.md#commands gives no role to `supervisor {' '.join(words[:2])}`")
    schema = words[words.index("--schema") + 1] if "--schema" in words else env.get("SUPERVISOR_SCHEMA", SCHEMA)
    return {**env, "SUPERVISOR_DATABASE_URL": as_login(db, db.conninfo, roles, schema)}


@functools.cache
def commands() -> list[tuple[str, ...]]:
    """The words of every command that there is."""
    from typer.main import get_command

    from supervisor.tools.cli.app import app

    found, groups = [], [((), get_command(app))]
    for words, command in groups:
        below = getattr(command, "commands", {})
        groups += [((*words, name), one) for name, one in below.items()]
        if not below:
            found.append(words)
    return found


def _is_command(words: Sequence[str]) -> bool:
    return any(tuple(words[: len(command)]) == command for command in commands())
