"""Lets `manage.py flush`, with which each `TransactionTestCase` ends, empty the queue too.

Changes: It wraps `handle` of Django's command.

For: Every process of a project with `supervisor.django`.

Why: Django does not send a signal after each flush, and test cases with `available_apps` would hide a command of ours.

Without it: Jobs stay after a flush, so a test may find those of an earlier one.
"""

from collections.abc import Callable
from typing import Any

from supervisor.patches import Patch

patch = Patch(__name__)


def after_flush(empty: Callable[[str], None]) -> None:
    """Call *empty* with the alias whenever Django has emptied its own tables; not if the user has declined."""
    from django.core.management.commands import flush
    from django.db import connections

    def handle_all(handle: Callable[..., None], /, *arguments: Any, **options: Any) -> None:
        operations: Any = connections[options["database"]].ops
        of_django = operations.execute_sql_flush

        def of_both(statements: list[str]) -> None:
            of_django(statements)
            empty(options["database"])

        operations.execute_sql_flush = of_both  # only in this command: programs call it for single tables too
        try:
            handle(*arguments, **options)
        finally:
            operations.execute_sql_flush = of_django

    if patch.apply():
        patch.wrap(flush.Command, "handle", handle_all)
