"""The filter beside the admin's job list. It has the same conditions as the command line and the dashboard.

Elsewhere: the conditions (core/control/selection.py); the search box (admin_search.py).
"""

from collections.abc import Iterator
from typing import Any, Final

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest

from supervisor.core import adapters
from supervisor.core.db.statements import queue_schema
from supervisor.core.runtime.formatting import clean
from supervisor.django import admin_base
from supervisor.django.database import queue_connection
from supervisor.errors import InvalidJob
lazy from supervisor.core.control import filter_choices, missed_tasks, paging
lazy from supervisor.core.control.selection import CONDITIONS, parse_filter_values, select
lazy from supervisor.core.db.queries import status
lazy from supervisor.django import admin_search

_COMMON_CONDITIONS: Final = ("status", "queue", "kind", "payload_contains", "error_contains")


class JobListFilter(admin.ListFilter):
    """A field for each condition of the filter. The list has the latest MOST_COUNTED jobs that match."""

    title = "conditions"
    parameter_name = "conditions"  # django-unfold looks up its options for a filter by this name
    template = "admin/supervisor/job/filter.html"

    def __init__(self, request: HttpRequest, params: dict[str, Any], model: Any, model_admin: Any) -> None:
        super().__init__(request, params, model, model_admin)
        values_by_name = {name: params.pop(name, [""]) for name in CONDITIONS}
        texts = {
            name: ",".join(values) if CONDITIONS[name].many else values[-1] for name, values in values_by_name.items()
        }
        self.texts = {name: text if CONDITIONS[name].exact else text.strip() for name, text in texts.items()}
        self.repeated = [
            name for name, values in values_by_name.items() if not CONDITIONS[name].many and len(set(values)) > 1
        ]
        self.search = request.GET.get("q", "")
        self.has_lookups = bool(params)

    def has_output(self) -> bool:
        """Always."""
        return True

    def expected_parameters(self) -> list[str | None]:
        """The names of the conditions."""

        return list(CONDITIONS)

    def choices(self, changelist: Any) -> Iterator[Any]:
        """The fields. One whose values are all known is a list to choose from."""
        adapter = adapters.of(queue_connection())
        schema = queue_schema(None)
        status.register_lanes(adapter.driver, schema)
        known_values: Any = adapter.run(filter_choices.choices(schema))
        for name, condition in CONDITIONS.items():
            text = self.texts[name]
            values = known_values.get(name, [])
            yield {
                "name": name,
                "label": name.replace("_", " "),
                "help": condition.help,
                "text": text,
                "known": [(value, clean(value)) for value in dict.fromkeys([*values, text]) if value and values],
                "is_list": 0 < len(values) < filter_choices.MAX_NAMES,
                "is_folded": not text and name not in _COMMON_CONDITIONS,
            }

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """The jobs that match. None of them if a condition is invalid."""
        if self.repeated:
            messages.error(request, f"{self.repeated[0].replace('_', ' ')} accepts only one value")
            return queryset.none()
        limit = admin_base.MOST_COUNTED
        texts = {name: text for name, text in self.texts.items() if text}
        if not texts:
            # An action must reach the selected jobs, however many have been added since.
            if self.search.strip() or self.has_lookups or queryset.query.where or request.method == "POST":
                return queryset
            return queryset.filter(pk__gte=admin_search.window_start_id(limit + 1))
        try:
            selection = select(parse_filter_values(texts), any_name=True)
        except InvalidJob as error:
            messages.error(request, f"{error.field.replace('_', ' ')} {error.reason}")
            return queryset.none()
        ids: Any = adapters.of(queue_connection()).run(paging.latest_ids(queue_schema(None), selection, limit + 1))
        oldest_id = ids[-1] if len(ids) > limit else None
        if notice := adapters.of(queue_connection()).run(
            missed_tasks.notice(queue_schema(None), selection, down_to=oldest_id)
        ):
            messages.warning(request, f"Note: {notice}.")
        if not ids and (hint := missed_tasks.payload_hint(selection)):
            messages.info(request, hint)
        if len(ids) > limit:
            messages.warning(
                request,
                f"More than {limit:,} jobs match. Only the latest {limit:,} are listed, searched and "
                "selected. Use `manage.py supervisor jobs` to work with all of them.",
            )
        return queryset.filter(pk__in=ids[:limit])
