"""What a command's preview announces, and the dashboard's button that confirms it."""

import html
import re

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import consequences


def effects(db, command, ids):
    found = PsycopgAdapter(db.connect()).run(consequences.preview("supervisor", command, ids)).found
    return {(one.step, one.effect): one.jobs for one in found}


def form_of(text, button):
    """The address and the fields that the page sends for this button."""
    [form] = [one for one in re.findall(r"(?s)<form method=.post.*?</form>", text) if f">{button}</button>" in one]
    fields = re.findall(r'<input type="hidden" name="([^"]+)" value="([^"]*)"', form)
    fields += re.findall(rf'<button[^>]* name="(order)" value="(\w+)"[^>]*>{button}<', form)
    return html.unescape(re.search(r'action="([^"]+)"', form)[1]), {name: html.unescape(one) for name, one in fields}


def press(page, text, button, **more):
    action, fields = form_of(text, button)
    return page.order(action, **fields | more)
