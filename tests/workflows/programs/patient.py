"""The oracle's races, which end as they did for the job.

Plain Python leaves open who wins a race, and how far a branch has come when it is cancelled. So this stand-in for
`job` cancels nothing. It lets each branch run to its end, gives the program the winners that the job saw, and
marks the effects of branches that Python could have cut short as optional.

Always true: a winner has really ended. A job whose winner cannot end gets another result than the oracle.

Elsewhere: test_oracle.py shows that the real asyncio stays within what this allows.
"""

from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass


class Never(BaseException):
    """A branch has come to a wait that never ends."""


@dataclass
class Scope:
    """A part of a run that may be cut short.

    Attributes:
        lost: The label of the race at whose end it was cancelled.
    """

    outer: Scope | None
    cut: bool = False
    lost: str | None = None

    @property
    def optional(self):
        return self.cut or (self.outer is not None and self.outer.optional)


scope: ContextVar[Scope | None] = ContextVar("scope", default=None)
race: ContextVar[str] = ContextVar("race", default="")


@contextmanager
def _new_scope():
    inner = Scope(scope.get())
    outer = scope.set(inner)
    try:
        yield inner
    finally:
        scope.reset(outer)


class _Branch:
    """Stands for what `job.spawn` returns. It has ended by then: nothing in the oracle takes time."""

    value = error = None

    def __init__(self, job, name, function, arguments):
        self._job = job
        with _new_scope() as self.scope:
            try:
                self.value = function(*arguments)
                if not job.is_plain:
                    self.value.send(None)
                    raise AssertionError("a branch of the oracle waits")
            except StopIteration as end:
                self.value = end.value
            except (Exception, Never) as error:
                self.error = error
        self.scope.cut = not name.startswith("background")
        self.is_cancelled = False

    def result(self):
        return self._result() if self._job.is_plain else self._awaited()

    async def _awaited(self):
        return self._result()

    def _result(self):
        self.scope.cut, self.scope.lost = False, None
        if self.error is not None:
            raise self.error
        return self.value

    def cancel(self):
        self.is_cancelled = True


class _Limit:
    def __init__(self, fires, label):
        self._fires = fires
        self._label = label

    def __enter__(self):
        self._outer = scope.set(Scope(scope.get()))

    def __exit__(self, kind, error, trace):
        inner = scope.get()
        scope.reset(self._outer)
        if kind is Never or (kind is None and self._fires):
            inner.cut, inner.lost = True, self._label
            raise TimeoutError

    async def __aenter__(self):
        self.__enter__()

    async def __aexit__(self, *raised):
        self.__exit__(*raised)


class PatientJob:
    """Stands for the branches and the time limits of `job`."""

    is_plain = False

    def __init__(self, seen, long_s):
        self._seen = seen
        self._long_s = long_s
        self.background = []

    def spawn(self, name, function, *arguments, item=None, limit=None):
        branch = _Branch(self, name, function, arguments)
        self.background += [] if branch.scope.cut else [branch.scope]
        return branch

    async def wait_all(self, branches, return_exceptions=False):
        branches = list(branches)
        if not return_exceptions and (errors := [one.error for one in branches if one.error is not None]):
            raise errors[0]
        for one in branches:
            one.scope.cut = one.scope.cut and one.is_cancelled
        return [one.error or one.value for one in branches]

    async def wait_first(self, branches):
        ended = [index for index, one in enumerate(branches) if one.error is None]
        seen = self._seen.get(race.get())
        for one in branches:
            one.scope.lost = race.get()
        return branches[seen if seen in ended else ended[0]]

    def timeout(self, seconds, item=None):
        return _Limit(seconds < self._long_s and self._seen.get(race.get()) == "timeout", race.get())
