"""Jobs, queues and schedules in Django's admin, with the commands retry, cancel, pause, resume and run.

Permissions are Django's own: `supervisor.view_job` shows jobs, and `supervisor.change_job` allows commands for them.
The same holds for `queue` and `schedule`. The admin's history of an object lists the commands that it got.

Always true: nothing here edits a table: each command is a function of the package. Texts of users and handlers are only
shown as text. No page reads the whole history: counts stop at a limit, and the order is that of the ids.

Elsewhere: the models (models.py); the service's own pages, with charts (supervisor/dashboard).
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from django.contrib import admin, messages
from django.core.exceptions import PermissionDenied
from django.core.paginator import Paginator
from django.db.models import Model, Q, QuerySet, TextField
from django.db.models.functions import Cast, Left
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, path
from django.utils.decorators import method_decorator
from django.utils.functional import cached_property
from django.utils.html import format_html
from django.views.decorators.csrf import csrf_protect

from supervisor import adapters, cancel_jobs
from supervisor.control import queues as queue_commands
from supervisor.control import schedules as schedule_commands
from supervisor.control.story import tell
from supervisor.db.queries import job_commands, operator, status
from supervisor.db.sending import ask
from supervisor.db.statements import queue_schema
from supervisor.django.database import queue_alias, queue_connection
from supervisor.django.models import Job, Queue, Schedule, Status
from supervisor.errors import SupervisorError
from supervisor.runtime.encryption import key_of
from supervisor.runtime.formatting import clean, first_line, length, rate

if TYPE_CHECKING:
    Base = admin.ModelAdmin[Any]
    Filter = admin.SimpleListFilter
else:
    Base = admin.ModelAdmin
    Filter = admin.SimpleListFilter

MOST_COUNTED: Final = 10_000
_MOST_BYTES: Final = 100_000
_ENCRYPTED: Final = re.compile(r'{"key_id": "([^"]*)", "encrypted": "[^"]*$')  # the beginning of a long one
_ENDED: Final = (Status.DEAD, Status.CANCELLED)
_LIVING: Final = (Status.QUEUED, Status.RUNNING)


class LimitedPaginator(Paginator):  # type: ignore[type-arg]  # Django's own class takes no arguments at run time
    """Counts no further than MOST_COUNTED: the history may have millions of jobs."""

    @cached_property
    def count(self) -> int:
        """How many objects there are, at most MOST_COUNTED."""
        found: Any = self.object_list[:MOST_COUNTED]
        return int(found.count())


class QueueAdminBase(Base):
    """What the pages have in common."""

    actions_selection_counter = False
    show_full_result_count = False
    show_facets = admin.ShowFacets.NEVER  # they count everything
    paginator = LimitedPaginator
    list_per_page = 50

    def has_add_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Never: jobs are enqueued by code."""
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        """Never: the service deletes old jobs."""
        return False

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """The objects, from the database that commands change, not from a replica."""
        return super().get_queryset(request).using(queue_alias())

    def command(
        self, request: HttpRequest, objects: Iterable[Model], do: Callable[[Model], object], did: str, not_done: str
    ) -> None:
        """Apply a command to each of *objects*, and report how many it changed. *did* is the verb for that."""
        changed = unchanged = 0
        for one in objects:
            try:
                if do(one) is False:
                    unchanged += 1
                    continue
            except SupervisorError as error:
                self.message_user(request, f"{one}: {clean(error)}", messages.ERROR)
                continue
            changed += 1
            self.log_change(request, one, f"{did}.")
        if changed:
            self.message_user(request, f"{did}: {changed}", messages.SUCCESS)
        if unchanged:
            self.message_user(request, f"{not_done}: {unchanged}", messages.WARNING)


class QueueListFilter(Filter):
    """Jobs of one queue. Only the queues in use are listed."""

    title = "queue"
    parameter_name = "queue"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """The queues in use."""
        adapter, schema = adapters.of(queue_connection()), queue_schema(None)
        status.register_lanes(adapter.driver, schema)
        rows: Any = adapter.run(ask(schema, "queue_names"))
        return [(name, clean(name)) for (name,) in rows]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """The jobs of the chosen queue."""
        return queryset.filter(queue=self.value()) if self.value() else queryset


@admin.register(Job)
class JobAdmin(QueueAdminBase):
    """The jobs, the latest first."""

    list_display = ("id", "kind_", "queue_", "status", "tries", "run_at", "error")
    list_display_links = ("id", "kind_")
    list_filter = ("status", QueueListFilter)
    search_fields = ("kind",)
    search_help_text = "An id, a unique key, or a part of a kind"
    sortable_by = ()
    ordering = ("-id",)
    actions = ("retry", "cancel")

    def get_queryset(self, request: HttpRequest) -> QuerySet[Any]:
        """The jobs without their JSON: it may be large, and SQL can store what Python cannot read."""
        return super().get_queryset(request).defer("payload", "headers")

    @admin.display(description="kind")
    def kind_(self, job: Job) -> str:
        """The kind, without control characters."""
        return clean(job.kind)

    @admin.display(description="queue")
    def queue_(self, job: Job) -> str:
        """The queue, without control characters."""
        return clean(job.queue)

    @admin.display(description="attempts")
    def tries(self, job: Job) -> str:
        """The number of attempts, and their limit."""
        return f"{job.attempts} of {job.max_attempts}"

    @admin.display(description="last error", empty_value="")
    def error(self, job: Job) -> str | None:
        """The first line of its last error."""
        return first_line(job.last_error, 100)

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Any], term: str
    ) -> tuple[QuerySet[Any], bool]:
        """Search by all that the term can be: a number may be an id, a unique key or a part of a kind."""
        term = term.strip()
        if not term:
            return queryset, False
        wanted = Q(kind__icontains=term) | Q(unique_key=term)
        if term.isascii() and term.isdecimal() and len(term) < 20 and int(term) < 2**63:
            wanted |= Q(pk=int(term))
        return queryset.filter(wanted), False

    @admin.action(permissions=["change"], description="Retry selected dead or cancelled jobs")
    def retry(self, request: HttpRequest, queryset: Iterable[Any]) -> None:
        """Put jobs back into their queues, with their counts reset."""
        self.command(request, queryset, _retry, "Retried", "Not dead, or its unique key is taken")

    @admin.action(permissions=["change"], description="Cancel selected jobs")
    def cancel(self, request: HttpRequest, queryset: Iterable[Any]) -> None:
        """Take queued jobs out of the queue, and ask running ones to stop."""
        self.command(request, queryset, _cancel, "Cancelled", "Had ended already")

    def get_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """What is shown of one job."""
        shown = [field.name for field in Job._meta.fields if field.name not in ("payload", "headers", "last_error")]
        return [name for name in shown if getattr(obj, name, None) not in (None, "")] + ["payload_", "headers_"]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """All fields are read-only."""
        return self.get_fields(request, obj)

    @admin.display(description="payload")
    def payload_(self, job: Job) -> str:
        """The payload as JSON."""
        return _json(job, "payload")

    @admin.display(description="headers")
    def headers_(self, job: Job) -> str:
        """The headers as JSON."""
        return _json(job, "headers")

    @method_decorator(csrf_protect)
    def change_view(
        self, request: HttpRequest, object_id: str, form_url: str = "", extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """The page of one job; its buttons send commands."""
        job = self.get_object(request, object_id)
        if request.method == "POST":
            if job is None or not self.has_change_permission(request, job):
                raise PermissionDenied
            if "_retry" in request.POST:
                self.retry(request, [job])
            elif "_cancel" in request.POST:
                self.cancel(request, [job])
            return HttpResponseRedirect(request.path)
        more = {**(extra_context or {}), "title": "Job"}
        if job is not None and self.has_view_permission(request, job):
            more |= {"story": _story(job), "can_retry": job.status in _ENDED, "can_cancel": job.status in _LIVING}
        return super().change_view(request, object_id, form_url, more)


def _retry(job: Any) -> bool:
    back: Any = adapters.of(queue_connection()).run(job_commands.retry(queue_schema(None), [job.pk]))
    return bool(back[0])


def _cancel(job: Any) -> bool:
    return any(cancel_jobs(queue_connection(), job.pk))


def _story(job: Any) -> list[dict[str, Any]]:
    conn, schema = adapters.of(queue_connection()).driver, queue_schema(None)
    row = operator.show_job(conn, schema, job.pk, most=_MOST_BYTES)
    if row is None:
        return []
    return [
        {"at": step.at, "text": clean(step.text), "error": step.error}
        for step in tell(row, operator.now(conn, schema)).steps
    ]


def _json(job: Job, column: str) -> str:
    """The beginning of a column of JSON. What Python cannot read is shown as the database writes it."""
    beginning = Left(Cast(column, TextField()), _MOST_BYTES + 1)
    text = Job.objects.using(queue_alias()).filter(pk=job.pk).values_list(beginning, flat=True).first() or "null"
    with suppress(RecursionError, ValueError):
        value = json.loads(text)
        if (key_id := key_of(value)) is not None:
            return f"encrypted with key {clean(key_id)}"
        text = json.dumps(value, indent=2, ensure_ascii=False, allow_nan=False)
    if len(text) > _MOST_BYTES:
        encrypted = _ENCRYPTED.match(text)
        if encrypted:
            return f"encrypted with key {clean(encrypted[1])}"
        text = f"{text[:_MOST_BYTES]}... (more than {_MOST_BYTES} characters)"
    return format_html("<pre>{}</pre>", text)


@admin.register(Schedule)
class ScheduleAdmin(QueueAdminBase):
    """The cron entries."""

    list_display = ("name_", "kind_", "cron_", "zone", "next_at", "last_at", "state")
    list_display_links = None
    sortable_by = ()
    actions = ("pause", "resume", "run")

    def get_urls(self) -> list[URLPattern]:
        """Only the list: an entry is changed by commands."""
        view = self.admin_site.admin_view(self.changelist_view)
        return [path("", view, name="supervisor_schedule_changelist")]

    @admin.display(description="name")
    def name_(self, entry: Schedule) -> str:
        """The name, without control characters."""
        return clean(entry.name)

    @admin.display(description="kind")
    def kind_(self, entry: Schedule) -> str:
        """The kind, without control characters."""
        return clean(entry.kind)

    @admin.display(description="cron")
    def cron_(self, entry: Schedule) -> str:
        """The expression that applies now."""
        return clean(entry.set_cron or entry.cron)

    @admin.display(description="time zone")
    def zone(self, entry: Schedule) -> str:
        """The time zone that applies now."""
        return clean(entry.set_tz or entry.tz)

    @admin.display(description="state")
    def state(self, entry: Schedule) -> str:
        """Whether it fires."""
        if entry.retired_at is not None:
            return "retired: no running service has it"
        if entry.paused_at is not None:
            return f"paused by {clean(entry.paused_by)}" if entry.paused_by else "paused"
        return clean(entry.problem) if entry.problem else "open"

    @admin.action(permissions=["change"], description="Pause selected schedules")
    def pause(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Pause the schedules: they add no jobs until they are resumed."""
        by = _user(request)
        self.command(
            request,
            queryset,
            lambda one: schedule_commands.pause_schedule(queue_connection(), one.pk, by=by),
            "Paused",
            "Paused already",
        )

    @admin.action(permissions=["change"], description="Resume selected schedules")
    def resume(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Resume the schedules."""
        self.command(
            request,
            queryset,
            lambda one: schedule_commands.resume_schedule(queue_connection(), one.pk),
            "Resumed",
            "Not paused",
        )

    @admin.action(permissions=["change"], description="Add a job of selected schedules now")
    def run(self, request: HttpRequest, queryset: QuerySet[Any]) -> None:
        """Add a job for each schedule now."""
        by = _user(request)
        self.command(
            request,
            queryset,
            lambda one: schedule_commands.run_schedule(queue_connection(), one.pk, by=by).created,
            "Added a job",
            "Another job has its unique key",
        )


@admin.register(Queue)
class QueueAdmin(QueueAdminBase):
    """All queues in use, with the numbers of their jobs."""

    def get_urls(self) -> list[URLPattern]:
        """Only the list."""
        view = self.admin_site.admin_view(self.changelist_view)
        return [path("", view, name="supervisor_queue_changelist")]

    @method_decorator(csrf_protect)
    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> HttpResponse:
        """The page; its buttons pause and resume queues."""
        if not self.has_view_or_change_permission(request):
            raise PermissionDenied
        if request.method == "POST":
            return self._changed(request)
        conn = adapters.of(queue_connection()).driver
        found = status.depths(conn, queue_schema(None), most=MOST_COUNTED)
        return TemplateResponse(
            request,
            "admin/supervisor/queue/change_list.html",
            {
                **self.admin_site.each_context(request),
                **(extra_context or {}),
                "title": "Queues",
                "opts": self.opts,
                "may_change": self.has_change_permission(request),
                "queues": [
                    {
                        "name": one.queue,
                        "shown": clean(one.queue),
                        "paused": one.paused,
                        "numbers": [_count(one, name) for name in ("due", "running", "scheduled", "waiting", "dead")],
                        "oldest": length(one.oldest_due_s) if one.oldest_due_s else "",
                        "limits": _limits(one),
                    }
                    for one in found
                ],
            },
        )

    def _changed(self, request: HttpRequest) -> HttpResponse:
        if not self.has_change_permission(request):
            raise PermissionDenied
        for name, do, did, not_done in (
            ("_pause", queue_commands.pause_queue, "Paused", "Paused already"),
            ("_resume", queue_commands.resume_queue, "Resumed", "Not paused"),
        ):
            if name in request.POST:
                by = {"by": _user(request)} if name == "_pause" else {}
                queue = Queue(name=request.POST[name])
                self.command(request, [queue], lambda one: do(queue_connection(), one.pk, **by), did, not_done)  # noqa: B023
        return HttpResponseRedirect(request.path)


def _count(depth: status.QueueDepth, name: str) -> str:
    found = getattr(depth, name)
    return "?" if found is None else f"{found}{'+' if name in depth.at_least else ''}"


def _limits(depth: status.QueueDepth) -> str:
    running = f"{depth.max_running} at once" if depth.max_running else None
    return ", ".join(filter(None, (running, rate(depth.rate_limit, depth.rate_period_s))))


def _user(request: HttpRequest) -> str:
    """The name of the user, as commands store it: at most 200 bytes."""
    return clean(request.user.get_username()).encode()[:200].decode(errors="ignore")
