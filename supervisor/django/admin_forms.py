"""A form of Django's admin, which follows the dashboard's rules with the dashboard's code.

    it applies to what its page showed      dashboard/versions.py, dashboard/left_alone.py
    it is carried out once                  dashboard/form_records.py
    Back and Reload send nothing again      dashboard/static/forms.js

Always true: a form is recorded before its command begins. If the process dies in between, the same form is refused, and
the operator starts again from a page that shows what has changed.

Elsewhere: the commands (admin_base.py, admin_commands.py); the hidden fields
(templates/admin/supervisor/form_fields.html).
"""

import json
import time
from collections.abc import Callable
from typing import Any, Final

from django.contrib import messages
from django.core.exceptions import BadRequest
from django.http import HttpRequest

from supervisor.core import adapters
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.statements import queue_schema
from supervisor.dashboard import form_records, left_alone, versions
from supervisor.django.database import queue_connection

type Message = tuple[int, str]
"""A level of `django.contrib.messages`, and a text."""

_OWN_FIELDS: Final = ("csrfmiddlewaretoken", form_records.ID_FIELD, versions.FIELD, left_alone.BINDING_FIELD)


def page_context(facts: versions.Facts) -> dict[str, str]:
    """The values of the hidden fields of a page that shows *facts*."""
    return {"submission": form_records.new_id(), "shown": json.dumps(facts)}


def run_query[T](query: Callable[..., T], *args: object) -> T:
    """Call a function of core/db/queries on Django's connection."""
    return query(adapters.of(queue_connection()).driver, queue_schema(None), *args)


class AdminForm:
    """One submitted form.

    Attributes:
        items: Its fields, in order.
        shown: The facts that its page showed.
        left_alone: What its confirmation has bound, and the jobs that have changed since.
    """

    def __init__(self, request: HttpRequest) -> None:
        self.items = [(name, value) for name in request.POST for value in request.POST.getlist(name)]
        command_items = (item for item in self.items if item[0] not in _OWN_FIELDS)
        page_id = request.POST.get(form_records.ID_FIELD, "")
        self._key = form_records.key_of(page_id, request.path, request.GET.urlencode(), command_items)
        try:
            self.shown = versions.parse(request.POST.getlist(versions.FIELD))
            self.left_alone = left_alone.LeftAlone.read(dict(self.items))
        except ValueError, RecursionError:
            raise BadRequest("The form cannot be read.") from None

    def once(self, command: Callable[[], list[Message]]) -> list[Message]:
        """The messages of *command*, or those that it had when this form was first sent."""
        if self._key is None:
            return command()
        if run_query(dashboard_sql.note_submission, self._key):
            told = command()
            run_query(dashboard_sql.note_submission, self._key, {"messages": told, "left": self.left_alone.pairs()})
            return told
        stored = self._wait_for_answer()
        self.left_alone.reasons = dict(stored["left"]) if stored else {}
        if not stored:
            return [(messages.WARNING, form_records.STILL_RUNNING)]
        return [*map(tuple, stored["messages"]), (messages.INFO, form_records.SENT_TWICE)]

    def _wait_for_answer(self) -> Any:
        deadline = time.monotonic() + form_records.WAIT_S
        while not (stored := run_query(dashboard_sql.submission_answer, self._key)) and time.monotonic() < deadline:
            time.sleep(form_records.POLL_S)
        return json.loads(stored) if isinstance(stored, str) else stored  # Django's connection does not decode jsonb
