"""Run jobs in a Flask application.

    run --> an application context --> a step or a branch --> a context of its own, with a copy of `g`

Always true: no two runs, steps or branches share a context, and so none share Flask-SQLAlchemy's `db.session`.

Elsewhere: where the engine enters `step_scope` (durable/calls/one_try.py, spawn.py); a context that is open when the
worker starts (worker/leftovers/frameworks.py).
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

from flask import Flask, current_app, g, has_app_context

from supervisor.model.hooks import Hook, StartHook, hooks, on_worker_start
from supervisor.model.job import Job
from supervisor.model.steps import step_scope

__all__ = ["use_app"]


def use_app(app: Flask | Callable[..., Flask]) -> StartHook[Flask]:
    """Run every job in an application context of `app`, so that `current_app`, `g` and `db.session` work.

        application = use_app(create_app)

    Each run gets a new context, which encloses your middleware. Each step and each branch of a workflow gets its own
    too, whose `g` starts as a shallow copy of its caller's. A context is torn down as after a request, so uncommitted
    changes in its `db.session` are rolled back. Teardown functions do not see the copied values, and cannot close them.

    Args:
        app: The application, or a function that creates it. Each worker calls that function once, as a start hook.

    Returns:
        The start hook whose value is the application. In a test, replace that value with `provide`.
    """
    start = on_worker_start((lambda: app) if isinstance(app, Flask) else app)

    def in_app_context(job: Job, application: Flask = start.provided) -> Iterator[None]:
        outer_scope = step_scope.get()
        step_scope.set(partial(_new_context, application))
        try:
            with application.app_context():
                yield
        finally:
            step_scope.set(outer_scope)

    hook = Hook(in_app_context, given=1)
    hooks().around[:] = [hook, *(other for other in hooks().around if other.name != hook.name)]
    return start


def _new_context(app: Flask) -> AbstractContextManager[None]:
    """Return a context whose `g` has the values that the caller's `g` has now."""
    return _context(app, dict(vars(g)) if has_app_context() and current_app == app else {})


@contextmanager
def _context(app: Flask, inherited: dict[str, Any]) -> Iterator[None]:
    with app.app_context() as context:
        values = vars(context.g)
        values.update(inherited)
        try:
            yield
        finally:
            for name, value in inherited.items():
                if name in values and values[name] is value:
                    del values[name]
