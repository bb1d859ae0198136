"""The context variables with which each job begins.

A copy of a context shares the values. That is harmless, except for the decimal context: `getcontext().prec = 2` changes
the value itself, and so would change the arithmetic of all other jobs.
"""

import contextvars
import decimal
from collections.abc import Callable


def job_context_factory() -> Callable[[], contextvars.Context]:
    """Return a function that makes the context of a job: a copy of the caller's, with its own decimal context."""
    shared = contextvars.Context()
    decimal_context: decimal.Context | None = None
    for variable, value in contextvars.copy_context().items():
        if isinstance(value, decimal.Context) and value is decimal.getcontext():
            decimal_context = value.copy()
            decimal_context.clear_flags()
        else:
            shared.run(variable.set, value)
    if decimal_context is None or repr(decimal_context) == repr(contextvars.Context().run(decimal.getcontext)):
        return shared.copy  # a job that needs a decimal context gets a new one from Python

    def with_decimals(template: decimal.Context = decimal_context) -> contextvars.Context:
        context = shared.copy()
        context.run(decimal.setcontext, template.copy())
        return context

    return with_decimals
