"""Decides how an attempt fails when the error comes from a library that runs steps, such as an agent.

Always true: the handler sees the library's own error. A *verdict* replaces it only after it has ended the attempt.
"""

from supervisor.core.model.outcome import Retry, is_failure
from supervisor.core.runtime.causes import is_caused_by, with_causes
from supervisor.workflows.branches.conductor import Conductor
from supervisor.workflows.branches.tree import has_step_after_error
from supervisor.workflows.journal.call import Call
from supervisor.workflows.journal.origin import FORGOTTEN

ErrorTranslations = tuple[tuple[BaseException, Exception], ...]
"""Pairs of a library's error and the exception that the attempt should end with instead."""


def translate_library_error(error: BaseException, verdicts: ErrorTranslations, conductor: Conductor) -> BaseException:
    """Return *error* or its verdict. Only a `Retry` applies if the next attempt repeats the step that caused it."""
    if not is_failure(error):
        return error
    chain = list(with_causes(error, lambda link: link.__cause__, members=True))
    retried_errors = [call.error for call in conductor.failed if call.stored.again or call.stored.origin == FORGOTTEN]
    for library_error, verdict in verdicts:
        applies = isinstance(verdict, Retry) or not any(
            is_caused_by(library_error, retried) for retried in retried_errors
        )
        if applies and any(link is library_error for link in chain):
            verdict.__cause__ = error
            return verdict
    return error


def failed_in_a_row(conductor: Conductor, last_calls: list[Call]) -> list[Call]:
    """Each unbroken run of failed `fails_cleanly` calls that ends in one of *last_calls*. A retry repeats them."""
    failed = {
        (call.lineage, call.number_in_lineage): call
        for call in conductor.failed
        if call.fails_cleanly and call.stored.origin
    }
    streak = []
    for last in last_calls:
        if (last.lineage, last.number_in_lineage - 1) in failed and not has_step_after_error(last, by_parents=True):
            nth = last.number_in_lineage
            while (call := failed.get((last.lineage, nth))) is not None:
                streak.append(call)
                nth -= 1
    return streak
