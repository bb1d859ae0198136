"""The admin's commands for jobs, from a list's action or from a job's page.

    the ticked jobs, or all that match --> a question, if needed --> the command --> the jobs that were left alone

Elsewhere: the pages (admin.py); the commands themselves (core/control/job_commands.py).
"""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin import helpers
from django.db import transaction
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse

from supervisor.core import adapters
from supervisor.core.db.statements import queue_schema
from supervisor.core.model.outcome import COMMITTED, REJECTED
from supervisor.core.runtime.formatting import clean, count_with_noun, first_few
from supervisor.django import admin_base
from supervisor.django.admin_base import QueueAdminBase, is_by_filter, username_of
from supervisor.django.database import queue_alias, queue_connection
from supervisor.django.models import Job
from supervisor.errors import SupervisorError
lazy from supervisor.core.adapters.operation import Operation, drive
lazy from supervisor.core.control import bindings, paging
lazy from supervisor.core.control.commands import JobCommand
lazy from supervisor.core.control.job_commands import COMMANDS, DEPENDENT_WORK_CHOICES, RetryJobs
lazy from supervisor.dashboard import left_alone, versions
lazy from supervisor.django import admin_forms

_MAX_NAMED_IDS: Final = 100
_SKIPPED_LABELS: Final = {"retry": "Not dead, or its unique key is taken", "cancel": "Already finished"}


class JobCommandsAdmin(QueueAdminBase):
    """The part of `JobAdmin` that changes jobs."""

    def facts(self, names: Sequence[Any], *, with_due_time: bool = True) -> versions.Facts:
        """The facts of the jobs with these ids."""
        return admin_forms.run_query(partial(versions.of_jobs, with_due_time=with_due_time), names)

    def form_context(self, changelist: Any) -> dict[str, Any]:
        """Also the highest id, because "select all" must not reach the jobs that are enqueued later."""
        cursor: Any = adapters.of(queue_connection()).run(paging.initial_cursor(queue_schema(None)))
        return super().form_context(changelist) | {"highest_id": cursor.upto}

    def commands(self, request: HttpRequest) -> dict[str, type[JobCommand]]:
        """The commands that the user may give, by the names of their actions."""

        user: Any = request.user
        allowed = (
            command_class for command_class in COMMANDS if user.has_perm(f"supervisor.{command_class.permission}_job")
        )
        return {command_class.name.partition("-")[0]: command_class for command_class in allowed}

    def get_actions(self, request: HttpRequest, action_location: Any = None) -> dict[str, Any]:
        """An action for each command, in the list of jobs. Django 6.1 also asks for those of one job's page."""
        if action_location is not None and action_location.name != "CHANGE_LIST":
            return {}
        return super().get_actions(request) | {
            name: (
                partial(JobCommandsAdmin.give, kind=command_class),
                name,
                label_of(command_class, "selected jobs"),
            )
            for name, command_class in self.commands(request).items()
        }

    def give(self, request: HttpRequest, jobs: Iterable[Any], kind: type[JobCommand]) -> HttpResponse | None:
        """Give a command for *jobs*. Ask first if it is final, affects steps, or retries rejected jobs in bulk."""
        form, max_id = admin_forms.AdminForm(request), request.POST.get("_sure") or request.POST.get("_upto", "")
        if isinstance(jobs, QuerySet):
            has_status = any(value for name, value in request.GET.items() if name.partition("__")[0] == "status")
            if is_by_filter(request) and kind.default_statuses and not has_status:
                if "_sure" not in request.POST and jobs.filter(status="cancelled").exists():
                    text = "Cancelled jobs are left out. To include them, filter by status."
                    self.message_user(request, text, messages.WARNING)
                jobs = jobs.filter(status__in=kind.default_statuses)
            # Leave out jobs that were added after the page or the question, and those beyond the last page of the list.
            jobs = (jobs.filter(pk__lte=int(max_id[:20])) if max_id.isdecimal() else jobs)[: admin_base.MOST_COUNTED]
        jobs = self.unchanged_jobs(request, form, list(jobs), kind)
        if jobs and "_sure" not in request.POST and (page := self.question(request, form, jobs, kind)) is not None:
            return page
        self.tell(request, form.once(lambda: self.carry_out(request, form, jobs, kind)))
        if form.left_alone.reasons:
            return self.left_alone_page(request, form, kind)
        return HttpResponseRedirect(origin_of(request)) if "_back" in request.POST else None

    def unchanged_jobs(
        self, request: HttpRequest, form: admin_forms.AdminForm, jobs: list[Any], kind: type[JobCommand]
    ) -> list[Any]:
        """Leave those of the ticked *jobs* alone that their page showed otherwise, and return the others."""
        if is_by_filter(request):
            return jobs
        ticked = {int(text) for text in request.POST.getlist(helpers.ACTION_CHECKBOX_NAME) if text.isdecimal()}
        ids = [job_id for job_id in sorted(ticked.union(job.pk for job in jobs)) if f"job {job_id}" in form.shown]
        current = self.facts(ids, with_due_time=kind.name == "reschedule")
        form.left_alone.add_differences(ids, versions.differences(form.shown, current))
        for job_id in set(ids).difference(job.pk for job in jobs):
            form.left_alone.reasons.setdefault(job_id, bindings.LEFT_THE_FILTER)
        return [job for job in jobs if job.pk not in form.left_alone.reasons]

    def carry_out(
        self, request: HttpRequest, form: admin_forms.AdminForm, jobs: list[Any], kind: type[JobCommand]
    ) -> list[admin_forms.Message]:
        """Apply the command to *jobs*, and return the messages."""
        # All in one command: if they went one by one, the end of one could start another.
        selected_jobs = [job for job in jobs if job.reason != REJECTED or "_skip_rejected" not in request.POST]
        command, binding, changed_counts = _build_command(request, kind), form.left_alone.binding, [0]
        committed_ids = {job.pk for job in selected_jobs if kind is RetryJobs and job.reason == COMMITTED}
        operation = command.carry_out(
            queue_schema(None),
            sorted({job.pk for job in selected_jobs} - committed_ids),  # the question has left those out too
            on_batch=lambda progress, _: changed_counts.append(progress.done + progress.asked_to_stop),
            binding=binding,
        )
        try:
            answer: Any = _run_as_user(request, operation)
            if binding is not None and is_by_filter(request):
                form.left_alone.reasons |= _run_as_user(request, binding.missed(queue_schema(None), command))
        except SupervisorError as error:
            return [(messages.ERROR, f"Stopped after {changed_counts[-1]:,} of the jobs: {clean(error)}")]
        form.left_alone.reasons |= answer.changed
        selected_jobs = [job for job in selected_jobs if job.pk not in answer.changed]
        unchanged_ids = {*answer.skipped, *answer.missing, *answer.orphan_ids, *committed_ids}
        reasons = ", or ".join(filter(None, (kind.ineligible_phrase, kind.skip_reason)))
        skipped_label = _SKIPPED_LABELS.get(kind.name, f"Skipped ({reasons})")
        skipped_label += ", or its workflow has been compensated" * bool(answer.orphans)
        if committed_ids:
            skipped_label += ", or its transaction has committed"
        return self.apply_to_each(
            request, selected_jobs, lambda job: job.pk not in unchanged_ids, kind.past_tense, skipped_label
        )

    def left_alone_page(
        self, request: HttpRequest, form: admin_forms.AdminForm, kind: type[JobCommand]
    ) -> HttpResponse:
        """The page that lists the jobs which have changed, and offers the command for them anyway."""
        context = left_alone.page_context(
            ((job_id, clean(text)) for job_id, text in form.left_alone.pairs()), kind.verb
        )
        ids = context["offered_ids"]
        fields = [
            ("action", kind.name.partition("-")[0]),
            ("_sure", max(ids, default=0)),
            ("_back", origin_of(request)),
            *(item for item in form.items if item[0] == "_dependent"),
            *([("_by_filter", "1")] if is_by_filter(request) else []),
            *((helpers.ACTION_CHECKBOX_NAME, job_id) for job_id in ids),
        ]
        context |= self.admin_site.each_context(request) | admin_forms.page_context({})
        context |= {"title": context["heading"], "opts": self.opts, "back": origin_of(request)}
        context["fields"] = [(name, str(value)) for name, value in fields]
        return TemplateResponse(request, "admin/supervisor/job/left_alone.html", context, status=409)

    def question(
        self, request: HttpRequest, form: admin_forms.AdminForm, jobs: list[Any], kind: type[JobCommand]
    ) -> HttpResponse | None:
        """The page that asks before a command for *jobs*.

        None if there is nothing to ask. The form is then bound to having no consequences.
        """
        ids = sorted(job.pk for job in jobs)
        if kind is RetryJobs:
            committed = Job.objects.using(queue_alias()).filter(pk__in=ids, status="dead", reason=COMMITTED)
            ids = sorted(set(ids).difference(committed.values_list("pk", flat=True)))
        try:
            found: Any = adapters.of(queue_connection()).run(
                bindings.preview(queue_schema(None), _build_command(request, kind), ids)
            )
        except SupervisorError as error:
            self.message_user(request, f"Nothing was changed: {clean(error)}", messages.ERROR)
            return HttpResponseRedirect(request.get_full_path())
        preview, binding = found
        rejected = 0
        if kind is RetryJobs and (len(ids) > 1 or is_by_filter(request)):
            rejected = Job.objects.using(queue_alias()).filter(pk__in=ids, status="cancelled", reason=REJECTED).count()
        if not (kind.final or preview.lines or rejected):
            form.left_alone.binding = binding
            return None
        context = self.admin_site.each_context(request) | {
            "title": f"{kind.verb.capitalize()} {count_with_noun(len(ids), 'job', 'jobs')}?",
            "effect": kind.effect,
            "final": kind.final,
            "rejected": rejected,
            "choices": DEPENDENT_WORK_CHOICES
            if preview.has_dependent_work_choice and request.POST.get("_dependent") not in DEPENDENT_WORK_CHOICES
            else {},
            "consequences": [clean(line) for line in preview.lines],
            "ids": first_few(ids, _MAX_NAMED_IDS),
            "left_out": len(form.left_alone.reasons),
            "fields": form.items,
            "bound": binding.encode(),
            "back": origin_of(request),
            "upto": max(ids, default=0),
        }
        return TemplateResponse(request, "admin/supervisor/job/question.html", context)


def _build_command(request: HttpRequest, command_class: type[JobCommand]) -> JobCommand:
    """The command, with the operator's choice about dependent work."""

    choice = request.POST.get("_dependent")
    has_choice = command_class is RetryJobs and choice in DEPENDENT_WORK_CHOICES
    command = RetryJobs(dependent=choice) if has_choice else command_class()
    by_tag = any(tags.strip(", ") for tags in request.GET.getlist("tags"))
    return command.for_filter(by_tag=by_tag) if is_by_filter(request) or "_by_filter" in request.POST else command


def _run_as_user(request: HttpRequest, operation: Operation[Any]) -> Any:
    """Run *operation* so that the event histories of its jobs name the user. Each statement commits separately."""

    def single(statement: Any) -> Operation[Any]:
        return (yield statement)

    def execute(statement: Any) -> Any:
        with transaction.atomic(using=queue_alias()), queue_connection().cursor() as cursor:
            cursor.execute("select set_config('pg_supervisor.who', %s, true)", [username_of(request)])
            return adapters.of(queue_connection()).run(single(statement))

    return drive(operation, execute)


def origin_of(request: HttpRequest) -> str:
    """The page on which the operator began, with its filters. Only a page of this list can be named in a form."""
    back = request.POST.get("_back", "")
    return back if back.startswith(request.path) and back.isprintable() else request.get_full_path()


def label_of(command_class: type[JobCommand], jobs: str) -> str:
    """The text of an action or a button. *jobs* says which jobs it is for."""
    return f"{command_class.verb.capitalize()} {jobs}{' to run now' if command_class.name == 'reschedule' else ''}"
