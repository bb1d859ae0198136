"""`manage.py flush` removes all data, so it also deletes the jobs. Each TransactionTestCase ends with it.

Django's own command does not know the tables of the queue. This one runs it, and lets `after_migrate` empty them.
"""

from typing import Any

from django.core.management.commands import flush

from supervisor.django.schema import flushing


class Command(flush.Command):
    """Django's command, for the job queue too."""

    def handle(self, **options: Any) -> None:
        """Run Django's command."""
        with flushing():
            super().handle(**options)
