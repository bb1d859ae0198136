"""`manage.py flush` removes all data, so it also empties the queue. Each TransactionTestCase ends with it.

Django's command does not know the tables of the queue. A command of this app could not take its place: test cases with
`available_apps` hide it, and other apps may have one too. Nor is post_migrate sent after each flush. So Django's own
command is extended.

Always true: the queue is emptied only after Django has emptied its own tables, never after a flush that was declined.
"""

from __future__ import annotations

from functools import cache, wraps
from typing import Any

from django.core.management.commands import flush
from django.db import connections

from supervisor.django.schema import empty


@cache
def extend_flush() -> None:
    """Make Django's command empty the queue too."""
    handle = flush.Command.handle

    @wraps(handle)
    def handle_all(command: flush.Command, **options: Any) -> None:
        alias = options["database"]
        operations: Any = connections[alias].ops
        of_django = operations.execute_sql_flush

        def of_both(statements: list[str]) -> None:
            of_django(statements)
            empty(alias)

        operations.execute_sql_flush = of_both  # only in this command: programs call it for single tables too
        try:
            handle(command, **options)
        finally:
            operations.execute_sql_flush = of_django

    flush.Command.handle = handle_all  # type: ignore[method-assign,assignment]
