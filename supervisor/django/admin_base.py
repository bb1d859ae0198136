"""What the admin's pages share: lists that count only so far, and commands that apply to what a page showed.

Elsewhere: the pages (admin.py); the rules of every form (admin_forms.py).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from django.contrib import admin, messages
from django.contrib.admin import helpers
from django.core.paginator import Paginator
from django.db import transaction
from django.db.models import Model, QuerySet
from django.http import HttpRequest, HttpResponse
from django.utils.functional import cached_property
from django.utils.safestring import SafeString

from supervisor.core.runtime.formatting import clean
from supervisor.django.database import queue_alias
from supervisor.errors import SupervisorError
lazy from supervisor.core.db.queries import dashboard as dashboard_sql
lazy from supervisor.dashboard import versions
lazy from supervisor.django import admin_forms

if TYPE_CHECKING:
    Base = admin.ModelAdmin[Any]
else:
    Base = admin.ModelAdmin

MOST_COUNTED: Final = 10_000  # the maximum number of jobs that a page counts, lists or selects


class LimitedPaginator(Paginator):  # type: ignore[type-arg]  # Django's own class takes no arguments at run time
    """Counts no further than MOST_COUNTED: the history may have millions of jobs."""

    @cached_property
    def _probed_count(self) -> int:
        objects: Any = self.object_list
        return int(objects.values("pk")[: MOST_COUNTED + 1].count())

    @cached_property
    def count(self) -> int:
        """How many objects there are, at most MOST_COUNTED."""
        return min(self._probed_count, MOST_COUNTED)

    @property
    def is_capped(self) -> bool:
        """Whether there are more objects than `count`."""
        return self._probed_count > MOST_COUNTED


class ThemedActionForm(helpers.ActionForm):
    """django-unfold shows the button of a list's actions only once its script has seen an action chosen."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.fields["action"].widget.attrs["x-model"] = "action"


class QueueAdminBase(Base):
    """What the pages have in common."""

    action_form = ThemedActionForm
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

    def action_checkbox(self, obj: Any) -> SafeString:
        """Browsers restore ticks by position, so after Back a tick could land in another row."""
        return SafeString(super().action_checkbox(obj).replace("<input ", '<input autocomplete="off" ', 1))

    def facts(self, names: Sequence[Any]) -> versions.Facts:
        """What a command depends on, for each of the objects with these primary keys."""
        return {}

    def form_context(self, changelist: Any) -> dict[str, Any]:
        """The values of the hidden fields of a list's form."""
        return admin_forms.page_context(self.facts([instance.pk for instance in changelist.result_list]))

    def changelist_view(self, request: HttpRequest, extra_context: dict[str, Any] | None = None) -> HttpResponse:
        """The list. Its form carries what it shows."""
        response = super().changelist_view(request, extra_context)
        if "cl" in (context := getattr(response, "context_data", None) or {}):
            context |= self.form_context(context["cl"])
        return response

    def command(
        self,
        request: HttpRequest,
        objects: Iterable[Model],
        do: Callable[[Model], object],
        did: str,
        not_done: str,
    ) -> None:
        """Call *do* once for each of *objects* that is as its page showed it. *did* and *not_done* label the counts."""
        form, instances, noun = admin_forms.AdminForm(request), list(objects), str(self.opts.model_name)

        def run() -> list[admin_forms.Message]:
            names = [instance.pk for instance in instances]
            with transaction.atomic(using=queue_alias()):
                admin_forms.run_query(dashboard_sql.take_turn, noun)
                matching = versions.of_matching(f"{noun}s", sorted(names)) if is_by_filter(request) else {}
                if versions.differences(form.shown, matching):
                    return [(messages.ERROR, f"Nothing was done: other {noun}s match than when your page was shown.")]
                differences = versions.differences(form.shown, self.facts(names))
                stale = {difference.thing for difference in differences}
                told = [(messages.ERROR, f"Left alone. {clean(difference.text)}") for difference in differences]
                current = [instance for instance in instances if f"{noun} {instance.pk}" not in stale]
                in_savepoint = transaction.atomic(using=queue_alias())(do)
                return told + self.apply_to_each(request, current, in_savepoint, did, not_done)

        self.tell(request, form.once(run))

    def apply_to_each(
        self, request: HttpRequest, objects: Iterable[Model], do: Callable[[Model], object], did: str, not_done: str
    ) -> list[admin_forms.Message]:
        """Call *do* for each of *objects*, and record the changes. Return the messages, with the two counts."""
        told: list[admin_forms.Message] = []
        changed = unchanged = 0
        for instance in objects:
            try:
                if do(instance) is False:
                    unchanged += 1
                    continue
            except SupervisorError as error:
                told.append((messages.ERROR, f"{instance}: {clean(error)}"))
                continue
            changed += 1
            self.log_change(request, instance, f"{did}.")
        if changed:
            told.append((messages.SUCCESS, f"{did}: {changed}"))
        if unchanged:
            told.append((messages.WARNING, f"{not_done}: {unchanged}"))
        return told

    def tell(self, request: HttpRequest, told: Iterable[admin_forms.Message]) -> None:
        """Show these messages on the next page."""
        for level, text in told:
            self.message_user(request, text, level)


def is_by_filter(request: HttpRequest) -> bool:
    """Whether the action is for all jobs that match, and not for those that were ticked."""
    return request.POST.get("select_across") == "1"


def username_of(request: HttpRequest) -> str:
    """The name of the user, as commands store it: at most 200 bytes."""
    return clean(request.user.get_username()).encode()[:200].decode(errors="ignore")
