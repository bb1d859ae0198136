"""The page that asks before a signal or a message is sent, because neither can be taken back. It sends nothing."""

from collections.abc import Mapping
from datetime import datetime
from urllib.parse import unquote

from supervisor.core.client.signals import DEFAULT_KEEP_S
from supervisor.dashboard.actions import json_value
from supervisor.dashboard.error_pages import RequestRefused
from supervisor.dashboard.form_records import ID_FIELD
from supervisor.dashboard.render import Page
from supervisor.dashboard.versions import Facts


def confirmation_page(job_id: int, fields: Mapping[str, str], facts: Facts, postponed_to: datetime | None) -> Page:
    """The page for a form of a job's page. Raises RequestRefused if the value is not JSON."""
    command = fields.get("order", "")
    if command not in ("signal", "send"):
        raise RequestRefused(400, "Only a signal or a message can be sent with the fields signal and topic.")
    field, noun = ("signal", "signal") if command == "signal" else ("topic", "message")
    text = fields.get("value", "").strip()
    data = {"id": job_id, "order": command, "name": unquote(fields.get(field, "")), "value": json_value(text or "null")}
    hints = {"field": field, "noun": noun, "text": text, "kept_s": DEFAULT_KEEP_S, "document": None}
    hints |= {"facts": facts, "postponed_to": postponed_to, "submission": fields.get(ID_FIELD)}
    return Page("sending.html", f"Send this {noun}?", data, hints)
