"""Describes a form that was not carried out, so that templates/refusal.html can show it again as it was filled in.

Always true: this reads nothing from the database, so it works during an outage and for a user who is signed out. The
text says whether anything may have changed. A field that the user did not edit gets the value that it has now, so that
sending the form again does not undo what someone else has saved.
"""

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from supervisor.core.db.queries.operator import StatementRefused
from supervisor.dashboard import csrf, labels, versions
from supervisor.dashboard.actions import named
from supervisor.dashboard.error_pages import RequestRefused, page_for_error
from supervisor.dashboard.form_records import ID_FIELD
from supervisor.dashboard.labels import TYPED_FIELDS
from supervisor.dashboard.render import Page
from supervisor.dashboard.submissions import UNSURE_FIELD, PageOutdated, Submission
from supervisor.errors import DatabaseUnavailable

_FIXED_FIELDS: Final = {
    "unlimit": "max_running",
    "unrate": "rate",
    **dict.fromkeys(("resume_kind", "retry", "canary", "rehearse"), "kind"),
}
"""The field of each command that users must not edit: the command ignores it, or its page has shown that very thing."""
_MAX_DIFFERENCES: Final = 20


@dataclass(frozen=True, slots=True)
class RefusedForm:
    """Why a form was not carried out, and the form.

    Attributes:
        items: The fields to send again.
        back: The address of the form's page.
        can_resend: Whether the form is offered again. It is not if it has nothing to correct or to wait for.
        sign_in: The address at which the user can sign in first, if that is needed.
    """

    status: int
    title: str
    text: str
    items: Sequence[tuple[str, str]]
    back: str
    can_resend: bool = True
    differences: Sequence[str] = field(default_factory=tuple)
    sign_in: str | None = None

    @property
    def fields(self) -> Mapping[str, str]:
        """The last value of each field."""
        return dict(self.items)

    @property
    def command(self) -> str:
        """What the form does, in a few words."""
        order = self.fields.get("order", "")
        verb = labels.of_command(order) + " and retry" * bool(self.fields.get("retry"))
        names = [value for name, value in self.items if name in ("queue", "need", "name")]
        if ids := [value for name, value in self.items if name == "id"]:
            names = [named(ids, "event" if order in ("replay", "drop") else "job")]
        return " ".join([verb, *names])

    @property
    def typed(self) -> list[tuple[str, str, str]]:
        """The name, label and value of each field that the user can edit."""
        return [(name, TYPED_FIELDS[name], value) for name, value in self.items if self._is_typed(name)]

    @property
    def hidden(self) -> list[tuple[str, str]]:
        """The other fields. If the user can edit the form, or its things have changed, any question is asked again."""
        items = [item for item in self.items if not (self._is_typed(item[0]) or item[0] in (csrf.FIELD, ID_FIELD))]
        return [*items, ("ask", "1")] if (self.typed or self.differences) and "ask" not in self.fields else items

    def _is_typed(self, name: str) -> bool:
        return name in TYPED_FIELDS and name != _FIXED_FIELDS.get(self.fields.get("order", ""))


class TokenOutdated(RequestRefused):
    """A form of the dashboard's own pages has no valid token, for example because the browser has lost its cookies."""

    def __init__(self, items: Sequence[tuple[str, str]]) -> None:
        super().__init__(403, "Nothing was done: the page is out of date.")
        self.refusal = RefusedForm(403, "Not done", self.detail, items, "/")


def signed_out(error: RequestRefused, root: str) -> RefusedForm:
    """The refusal of a visitor who must sign in. The first page of the dashboard at *root* leads to the login."""
    return RefusedForm(error.status_code, "Refused", error.detail, [], "/", sign_in=f"{root}/")


def blank_page(refusal: RefusedForm) -> Page:
    """A page that has nothing but *refusal*."""
    context = {"refusal": refusal, "submission": refusal.fields.get(ID_FIELD), "document": None}
    data = {"error": refusal.title, "reason": " ".join([refusal.text, *refusal.differences])}
    return Page("refused.html", refusal.title, data, context, status=refusal.status)


def describe(form: Submission, error: Exception, back: str) -> RefusedForm:
    """The refusal of a *form* that has ended in *error*."""
    page, items = page_for_error(error), list(form.items)
    title, text = page.data["error"], page.data["reason"]
    has_input = not form.fields.keys().isdisjoint(TYPED_FIELDS)
    if isinstance(error, PageOutdated):
        lines = [difference.text for difference in error.differences[:_MAX_DIFFERENCES]]
        lines += [f"{omitted:,} more have changed."] if (omitted := len(error.differences) - len(lines)) else []
        can_resend = bool(error.current) and (has_input or len(form.values("id")) > 1)
        return RefusedForm(page.status, title, text, _brought_up_to_date(form, error), back, can_resend, lines)
    if isinstance(error, RequestRefused):
        return RefusedForm(page.status, title, text, items, back, has_input)
    if isinstance(error, DatabaseUnavailable):
        text = page_for_error(DatabaseUnavailable(error.reason)).data["reason"]
    if not form.may_have_changed or (form.id and isinstance(error, StatementRefused)):
        outcome = "Nothing was changed. You can send the form again."
    elif form.id:
        outcome = (
            "It is not known whether the action took effect. Send the form again unchanged to find out: it is carried "
            "out at most once."
        )
        items.append((UNSURE_FIELD, "1"))
    else:
        outcome = "The action may have taken effect, in whole or in part."
    return RefusedForm(page.status, title, f"{text.removesuffix('.')}. {outcome}", items, back)


def _brought_up_to_date(form: Submission, error: PageOutdated) -> list[tuple[str, str]]:
    """The fields of *form* for a user who has seen the differences."""
    unedited = {
        difference.fact: difference.current
        for difference in error.differences
        if difference.fact in TYPED_FIELDS and form.fields.get(difference.fact) == difference.shown
    }
    items = [(name, unedited.get(name, value)) for name, value in form.items if name != versions.FIELD]
    return [*items, (versions.FIELD, json.dumps(error.current))]
