"""Values by key in the table `celery_state`. They are encrypted as payloads are, and retention removes expired ones."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from supervisor.celery import database
from supervisor.celery.transactions import adapter_of
from supervisor.db.sending import array, ask_often
from supervisor.runtime.encryption import open_, seal

if TYPE_CHECKING:
    from supervisor.adapters.operation import Rows


def ask_on(conn: object, name: str, **arguments: Any) -> Rows:
    """Send a statement of celery/queries.sql on *conn*."""
    return adapter_of(conn).run(ask_often(database.schema(), name, **arguments))


def ask(name: str, **arguments: Any) -> Rows:
    """Send such a statement, which does no harm if it is sent twice."""
    return database.repeated(lambda conn: ask_on(conn, name, **arguments))


def stored(value: str | bytes) -> str:
    """*value* as the table has it."""
    return seal(json.dumps(value if isinstance(value, str) else [base64.b64encode(value).decode()]))


def put(key: str, value: str | bytes, keep_s: float | None, *, final: bool = False) -> None:
    """Store *value*, unless the key has a *final* one."""
    ask("celery_put", key=key, value=stored(value), final=final, keep_s=keep_s)


def publish(key: str, value: str) -> None:
    """Store *value* unencrypted, so that supervisors with other payload keys can read it."""
    ask("celery_put", key=key, value=json.dumps(value), final=False, keep_s=None)


def hold(key: str, holder: str, for_s: float) -> bool:
    """Take or keep *key* for *holder*. False if another one has it."""
    return bool(ask("celery_put", key=key, value=json.dumps(holder), final=True, keep_s=for_s)[0][0])


def read(keys: Iterable[str]) -> list[tuple[str, Any]]:
    """Each of *keys* that has a value, with that value."""
    return [(key, _opened(text)) for key, text in ask("celery_get", keys=array(keys))]


def _opened(text: str) -> str | bytes:
    value = json.loads(open_(text))
    return value if isinstance(value, str) else base64.b64decode(value[0])


def increment(key: str) -> int:
    """Add 1 to the value of *key*. The database cannot add it, because the value may be encrypted."""
    with database.connection() as conn:  # not repeated after a lost reply, which could count twice
        while True:
            old = next((text for _, text in ask_on(conn, "celery_get", keys=array([key]))), None)
            count = 1 if old is None else int(_opened(old)) + 1
            if ask_on(conn, "celery_swap", key=key, old=old, value=stored(str(count)))[0][0]:
                return count


def forget(key: str) -> None:
    """Erase *key*."""
    ask("celery_forget", key=key)
