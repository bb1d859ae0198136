"""Tells a thread that it waits for a task which it has not committed yet, or which no supervisor has.

Always true: PostgreSQL says whether a transaction is open. A connection is not used after its `commit_with` block.
"""

from __future__ import annotations

import threading
import warnings
from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from supervisor.celery import database, store, transactions
from supervisor.celery.message import TaskMessage, label_of
from supervisor.db.sending import array, send
from supervisor.errors import DatabaseUnavailable

_REMEMBERED: Final = 1000
_LOOKS_OF_A_LOOP: Final = 5  # a view may well show the state of the task that it has just sent
_ANY_IS_OPEN: Final = "select bool_or(pg_xact_status(x::xid8) = 'in progress') from unnest(%s::text[]) x"
_ADVICE: Final = (
    "this task cannot run until the transaction that sent it commits: wait for its result after the commit, or send "
    "it inside `supervisor.celery.commit_with(None)`. With ATOMIC_REQUESTS, decorate the view with "
    "`transaction.non_atomic_requests`"
)


@dataclass(slots=True)
class _Sending:
    first_task: str
    transaction: str | None  # None in Django's atomic, whose connection can be asked at any time
    kind: str | None = None
    looks: int = 0


class _LastSendings(threading.local):
    def __init__(self) -> None:
        self.by_task: OrderedDict[str, _Sending] = OrderedDict()


_last: Final = _LastSendings()


def remember(message: TaskMessage, conn: object) -> None:
    """Note that *message* was sent in the transaction of *conn*, or at once if that is None."""
    transaction = None if conn is None or database.named.get() is None else transactions.id_of(conn)
    for task_id in message.task_ids():
        _last.by_task[task_id] = _Sending(message.headers["id"], transaction, message.headers["task"])
    while len(_last.by_task) > _REMEMBERED:
        _last.by_task.popitem(last=False)


def refuse_wait(result: Any) -> None:
    """Raise if the wait for *result* could never end."""
    found, left = {}, [result]
    while left:
        if (one := left.pop()) is not None and id(one) not in found:
            found[id(one)] = str(getattr(one, "id", None))
            left += [one.parent, *getattr(one, "results", ())]
    if _is_any_open([_last.by_task.get(task_id) or _Sending(task_id, None) for task_id in found.values()]):
        raise RuntimeError(_ADVICE)


def count_look(task_id: str) -> None:
    """Warn once if the state of a task is read again and again before its commit."""
    if (sending := _last.by_task.get(str(task_id))) is not None:
        sending.looks += 1
        if sending.looks == _LOOKS_OF_A_LOOP and _is_any_open([sending]):
            warnings.warn(_ADVICE, RuntimeWarning, stacklevel=1)


def warn_of_unknown(task_ids: Iterable[str]) -> None:
    """Warn if supervisors run, but none has one of these tasks. It is no error: a deploy may bring the task."""
    if not (kinds := {sent.kind for task_id in task_ids if (sent := _last.by_task.get(task_id)) and sent.kind}):
        return
    if (known := _answer("select {schema}.running_kinds()")) and (unknown := kinds.difference(known)):
        text = f"no running supervisor has the task {', '.join(sorted(unknown))}: check its name, or deploy it"
        warnings.warn(text, RuntimeWarning, stacklevel=1)


def _answer(question: str, *args: str) -> Any:
    """Its one value. None if the database is away: the wait itself reports or outlasts that."""
    try:
        with database.connection() as conn:
            return transactions.adapter_of(conn).run(send(database.schema(), question, *args))[0][0]
    except DatabaseUnavailable:
        return None


def _is_any_open(sendings: list[_Sending]) -> bool:
    ids = {sending.transaction for sending in sendings if sending.transaction}
    if ids and _answer(_ANY_IS_OPEN, array(ids)):
        return True
    if (conn := database.of_caller()) is None:
        return False
    return bool(
        store.ask_on(conn, "celery_uncommitted", keys=array(label_of(sending.first_task) for sending in sendings))[0][0]
    )
