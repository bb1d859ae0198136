"""The areas: parts of the product that the rest does not need. Run with a name, this prints the tests of that area.

The users of an area are not listed, because users.py finds them. Only its entrances are, and
tests/unit/test_areas.py fails if one is missing.
"""

import re
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final


@dataclass(frozen=True, eq=False)
class Area:
    """Each path is the beginning of the paths that it stands for.

    Attributes:
        name: A test that contains this word uses the area.
        code: The files of the product that belong to it.
        tests: Its own tests, with their helpers.
        entrances: Each other file of the product that refers to *code*. Its value is a pattern that a test must
            contain to reach the area through that file, such as a command or a setting.
        shared: The files in *code* that every installation uses. They do not belong to the area.
        harness: Helpers that nearly every test runs. They name the area only to serve the tests that ask for it.
    """

    name: str
    code: tuple[str, ...]
    tests: tuple[str, ...]
    entrances: Mapping[str, str]
    shared: tuple[str, ...] = ()
    harness: tuple[str, ...] = ()

    def contains(self, file: str) -> bool:
        return file.startswith((*self.code, *self.tests)) and not file.startswith(self.shared)

    def is_named_in(self, text: str) -> bool:
        return bool(re.search("|".join({self.name, *self.entrances.values()}), text.lower()))


_SIDE_PROCESS: Final = "supervisor/service/parent/workers/processes/side_process.py"
_ADMIN: Final = r"/admin/|admin:supervisor|supervisor\.django\.admin"
_HARNESS: Final = ("tests/conftest.py", "tests/support/warm/")

AREAS: Final = (
    Area(
        "celery",
        code=("supervisor/celery/",),
        shared=("supervisor/celery/sql/",),
        tests=("tests/celery/",),
        harness=_HARNESS,
        entrances=dict.fromkeys(
            (
                "pg_supervisor/celery.py",
                "supervisor/django/discovery.py",
                "supervisor/service/worker/starting/handler_import.py",
                "supervisor/service/worker/starting/sharing.py",
                "supervisor/tools/cli/schedule_skip.py",
            ),
            "celery",
        ),
    ),
    Area(
        "dashboard",
        code=("supervisor/dashboard/", "supervisor/django/dashboard_"),
        tests=("tests/dashboard/", "tests/django/test_dashboard", "tests/django/test_every_action.py"),
        entrances={
            "pg_supervisor/dashboard.py": "dashboard",
            "supervisor/django/admin.py": _ADMIN,
            "supervisor/django/admin_base.py": _ADMIN,
            "supervisor/django/admin_commands.py": _ADMIN,
            "supervisor/django/admin_forms.py": _ADMIN,
            "supervisor/django/urls.py": r"supervisor\.django\.urls",
            _SIDE_PROCESS: "dashboard.port",
            "supervisor/tools/cli/common.py": "dashboard.port",
            "supervisor/tools/cli/dashboard.py": "dashboard",
        },
        harness=(*_HARNESS, "tests/support/order.py", "tests/support/service.py", "scripts/venv.sh"),
    ),
    Area(
        "outbox",
        code=("supervisor/outbox/",),
        shared=(
            *(f"supervisor/outbox/{name}" for name in ("__init__.py", "outbox_metrics.py", "sql/")),
            *(
                f"supervisor/outbox/queries/{name}."
                for name in ("__init__", "debezium", "inbox", "operator", "publish")
            ),
        ),
        tests=("tests/outbox/",),
        entrances={
            _SIDE_PROCESS: "outbox.url|consume.url",
            "supervisor/tools/cli/common.py": "outbox.url|consume.url",
            "supervisor/tools/cli/debezium.py": "debezium",
            "supervisor/tools/cli/inbox.py": "inbox",
            "supervisor/tools/cli/relay.py": r"\brelay\b|\bconsume\b",
        },
        harness=(*_HARNESS, "tests/support/order.py", "tests/support/second_try.py"),
    ),
    Area(
        "agents",
        code=("supervisor/pydantic_ai/",),
        tests=(
            "tests/workflows/test_agent",
            "tests/workflows/test_chat_turns.py",
            "tests/workflows/test_run_agent.py",
            "tests/testing/test_pydantic_ai.py",
        ),
        entrances={"pg_supervisor/pydantic_ai.py": "pydantic_ai"},
        harness=_HARNESS,
    ),
    Area(
        "mcp",
        code=("supervisor/tools/cli/mcp",),
        tests=("tests/e2e/test_mcp.py", "tests/unit/test_mcp_answers.py"),
        entrances={"supervisor/tools/cli/app.py": "mcp|get_command"},  # get_command lists all commands
        harness=(*_HARNESS, "tests/support/logins.py"),
    ),
)


def own_tests(root: Path, area: Area) -> list[str]:
    files = (file.relative_to(root).as_posix() for file in root.glob("tests/**/test_*.py"))
    return sorted(filter(area.contains, files))


if __name__ == "__main__":
    by_name = {area.name: area for area in AREAS}
    if len(sys.argv) != 2 or sys.argv[1] not in by_name:
        sys.exit(f"Set AREA to one of: {', '.join(by_name)}")
    print(*own_tests(Path(__file__).parents[2], by_name[sys.argv[1]]))
