"""`manage.py dumpdata` leaves the job queue out, unless it is named: `loaddata` cannot put its rows back."""

from typing import Any

from django.core.management.commands import dumpdata

from supervisor.django.database import LABEL


class Command(dumpdata.Command):
    """Django's command, without the models of the queue."""

    def handle(self, *app_labels: str, **options: Any) -> None:
        """Run Django's command."""
        if not app_labels:
            options["exclude"] = [*options["exclude"], LABEL]
        super().handle(*app_labels, **options)
