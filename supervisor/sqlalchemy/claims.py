"""Keeps a session to one `job_session` block at a time. Parallel steps can get the same one from a scoped session.

Always true: if other code of a workflow uses the session during a step's block, both fail. So no write commits with the
wrong step, and none is lost to the other's rollback.

Elsewhere: a step that uses the session of a block around it (core/adapters/step_writes.py).
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from sqlalchemy import event
from sqlalchemy.orm import Session

from supervisor.core.model.steps import inside_step, inside_workflow
from supervisor.errors import NotExactlyOnce

_USES: Final = ("do_orm_execute", "before_attach", "before_flush", "before_commit")

_claimed: Final[set[Session]] = set()
_lock: Final = threading.Lock()


@contextmanager
def claim(session: Session, job_id: int) -> Iterator[Callable[[], None]]:
    """Reserve *session* for the caller. Yield a function that raises NotExactlyOnce if other code has used it since."""
    step, was_shared = inside_step.get(), False

    def note_use(*_: object) -> bool:
        nonlocal was_shared
        caller = inside_step.get()
        is_other = caller is not step and (caller is not None or inside_workflow.get() is not None)
        was_shared = was_shared or is_other
        return is_other

    def refuse_others(*_: object) -> None:
        if note_use():
            raise _shared(job_id)

    def check() -> None:
        if was_shared:
            raise _shared(job_id)

    with ExitStack() as stack:
        with _lock:
            if session in _claimed:
                raise _shared(job_id)
            _claimed.add(session)
        stack.callback(_claimed.remove, session)
        if step is not None:
            for name, listener in (dict.fromkeys(_USES, refuse_others) | {"after_transaction_end": note_use}).items():
                event.listen(session, name, listener)
                stack.callback(event.remove, session, name, listener)
        if session.in_transaction():
            raise NotExactlyOnce(
                job_id,
                "the session is in a transaction of its own already, which cannot become the job's",
                "Use the session only inside of job_session, or call commit() or rollback() just before it. With "
                "Flask, supervisor.flask.use_app gives each step its own session",
            )
        yield check


def _shared(job_id: int) -> NotExactlyOnce:
    return NotExactlyOnce(
        job_id,
        "a session in a job_session block was used by another step, job or block",
        "Give each its own session. With Flask, call supervisor.flask.use_app instead of your middleware",
    )
