"""Values by key in the table `celery_state`. They are encrypted as payloads are, and retention removes expired ones."""

import base64
import json
from collections.abc import Iterable
from typing import Any

from supervisor.celery import database
from supervisor.celery.transactions import adapter_of
from supervisor.core.db.sending import array, ask_prepared
from supervisor.core.runtime.encryption import seal, unseal
lazy from supervisor.core.adapters.operation import Rows


def execute_on(conn: object, name: str, **arguments: Any) -> Rows:
    """Send a statement of celery/queries.sql on *conn*."""
    return adapter_of(conn).run(ask_prepared(database.schema(), name, **arguments))


def execute(name: str, **arguments: Any) -> Rows:
    """Send such a statement, which does no harm if it is sent twice."""
    return database.run_with_retry(lambda conn: execute_on(conn, name, **arguments))


def encode_value(value: str | bytes) -> str:
    """*value* as the table has it."""
    return seal(json.dumps(value if isinstance(value, str) else [base64.b64encode(value).decode()]))


def put(key: str, value: str | bytes, keep_s: float | None, *, final: bool = False) -> None:
    """Store *value*, unless the key has a *final* one."""
    execute("celery_put", key=key, value=encode_value(value), final=final, keep_s=keep_s)


def publish(key: str, value: str) -> None:
    """Store *value* unencrypted, so that supervisors with other payload keys can read it."""
    execute("celery_put", key=key, value=json.dumps(value), final=False, keep_s=None)


def hold(key: str, holder: str, for_s: float) -> bool:
    """Take or keep *key* for *holder*. False if another one has it."""
    return bool(execute("celery_put", key=key, value=json.dumps(holder), final=True, keep_s=for_s)[0][0])


def read(keys: Iterable[str]) -> list[tuple[str, Any]]:
    """Each of *keys* that has a value, with that value."""
    return [(key, _decode_value(text)) for key, text in execute("celery_get", keys=array(keys))]


def _decode_value(text: str) -> str | bytes:
    value = json.loads(unseal(text))
    return value if isinstance(value, str) else base64.b64decode(value[0])


def increment(key: str) -> int:
    """Add 1 to the value of *key*. The database cannot add it, because the value may be encrypted."""
    with database.connection() as conn:  # not repeated after a lost reply, which could count twice
        while True:
            old_text = next((text for _, text in execute_on(conn, "celery_get", keys=array([key]))), None)
            count = 1 if old_text is None else int(_decode_value(old_text)) + 1
            if execute_on(conn, "celery_swap", key=key, old=old_text, value=encode_value(str(count)))[0][0]:
                return count


def delete(key: str) -> None:
    """Erase *key*."""
    execute("celery_forget", key=key)
