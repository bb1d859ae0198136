"""The identity of a submitted form, for the dashboard and for Django's admin. It imports no web framework.

Each page has a random id, which its forms send as `submission`. The id and the other fields make the form's key. If the
database has that key, the request gets the stored answer. So a double click changes nothing twice, in whichever process
it arrives, and a form whose answer was lost can be sent again. Programs send no id, and nothing is recorded for them.

Elsewhere: the dashboard's forms (submissions.py); the admin's (django/admin_forms.py); new ids (static/forms.js).
"""

import hashlib
import json
import secrets
from collections.abc import Iterable
from typing import Final

ID_FIELD: Final = "submission"
WAIT_S: Final = 15.0
"""How long a repeated request waits for the answer to the first one."""
POLL_S: Final = 0.1
SENT_TWICE: Final = "The form was sent twice, and carried out once."
STILL_RUNNING: Final = "This form was sent before. That request is still running, or has failed."


def new_id() -> str:
    """The id of a page."""
    return secrets.token_hex(16)


def key_of(page_id: str, path: str, params: object, fields: Iterable[tuple[str, str]]) -> str | None:
    """The key of a form with the *fields* of its command. None if it has no *page_id*."""
    content = [page_id, path, params, sorted(fields)]
    return hashlib.sha256(json.dumps(content).encode()).hexdigest() if page_id else None
