"""The oracle: a program runs once, in memory, with a stand-in for `job` whose waits are plain awaits.

It follows the job in two things. Races end as the job saw them end (patient.py). And a failure that passes does not
occur if the job has overcome it, since an error that ends an attempt is tried again.
"""

import asyncio
import inspect
from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

from supervisor.errors import JobsFailed, SignalTimeout
from tests.durable.programs import patient
from tests.durable.programs.tree import ALWAYS
from tests.durable.programs.world import ERRORS, LATE_SIGNALS, LONG_S, Boom, Ledger, World, function_of

_SHORT_S = 0.001


class Effect(NamedTuple):
    label: str
    x: int
    scope: patient.Scope | None = None

    @property
    def optional(self):
        return self.scope is not None and self.scope.optional


class Expected(NamedTuple):
    """What a program did in memory. It has a result or an error."""

    effects: list[Effect]
    result: Any
    error: BaseException | None


class _Restart(BaseException):
    pass


class _First(NamedTuple):
    name: str
    value: str


def expected(source, seen, overcome) -> Expected:
    """Run the oracle. *seen* has what the job saw, by label. *overcome* has the labels of its effects."""
    ledger, races = _Effects(), patient.PatientAsyncio(seen, LONG_S)
    job = _stand_in(source)(seen)
    world = _OracleWorld(job, ledger, overcome)
    result, error = _run(function_of(source, _SHORT_S, None, asyncio=races), job, world, races.finish)
    for scope in job.background:
        scope.cut = error is not None
    return Expected(ledger.effects, result, error)


def plainly(source):
    """Run a program under the real asyncio, which decides its races. Returns its events, rows, result and error."""

    async def finish(*, returned):
        if returned and world.tasks:
            await asyncio.wait(world.tasks)
        world.tasks.clear()

    ledger, job = Ledger(), _stand_in(source)(None)
    world = _InMemory(job, ledger, {"trial": "memory"})
    result, error = _run(function_of(source, _SHORT_S, None), job, world, finish)
    return ledger.events(), job.rows, result, error


def _stand_in(source):
    return _Job if source.startswith("async") else _PlainJob


def _run(program, job, world, finish):
    async def awaited(round, x):
        returned = False
        try:
            value = await program(job, world, round, x)
            returned = True
            return value
        finally:
            await finish(returned=returned)

    job.world, state = world, (0, 0)
    while True:
        try:
            if inspect.iscoroutinefunction(program):
                return asyncio.run(awaited(*state)), None
            return program(job, world, *state), None
        except _Restart as restart:
            state = restart.args
        except (*ERRORS, ExceptionGroup) as error:
            if isinstance(error, ExceptionGroup) and error.split(ERRORS)[1]:
                raise
            return None, error


class _Effects(Ledger):
    def __init__(self):
        super().__init__()
        self.effects = []

    def add(self, event):
        super().add(event)
        if event.what in ("call", "write"):
            self.effects.append(Effect(event.label, event.value, patient.scope.get()))


class _InMemory(World):
    """The next message is always there."""

    def _receive(self, job, topic, **item):
        return job.receive(topic)

    impatient = impatient_plain = limited = raced = until = until_plain = _receive
    limited_by_job = limited_by_job_plain = raced_by_job = raced_by_job_plain = _receive

    def give_up_once(self):
        pass

    def may_give_up(self, x):
        pass


class _OracleWorld(_InMemory):
    def __init__(self, job, ledger, overcome):
        super().__init__(job, ledger, {"trial": "memory"})
        self._overcome = overcome

    def _may_fail(self, label, fails, key):
        if fails == ALWAYS or label not in self._overcome:
            super()._may_fail(label, fails, key)

    async def dawdle(self):
        pass

    def dawdle_plain(self):
        pass

    def race(self, label):
        patient.race.set(label)


class _Job(patient.PatientJob):
    """Stands for `job` in an async program. *seen* is None under the real asyncio, where waits take time."""

    token = version = 1

    def __init__(self, seen):
        self.rows = []
        self.world = None
        super().__init__(seen, LONG_S)
        self._received = Counter()

    def step_key(self, name, item=None):
        return None

    async def step(self, name, function, *arguments, find=None, attempts=1, backoff=None, timeout=None, item=None):
        for _ in range(attempts - 1):
            with suppress(Boom):
                return await _called(function, arguments)
        return await _called(function, arguments)

    def undo(self, finished, *arguments, **options):
        return self.step(finished.name, *arguments, **options)

    def step_transaction(self, name, function=None, *arguments, timeout=None, item=None):
        return function(_Transaction(self.rows), *arguments) if function else _Transaction(self.rows)

    def uuid(self, item=None):
        pass

    random = uuid

    async def now(self, item=None):
        pass

    async def sleep(self, name, seconds, item=None):
        if self._seen is None:
            await asyncio.sleep(seconds)
        elif seconds >= LONG_S:
            raise patient.Never

    async def wait_for(self, signal, timeout=None, item=None):
        return (await _Job.wait_for_first(self, [signal], timeout)).value

    async def wait_for_first(self, signals, timeout=None, item=None):
        sent = [name for name in ("early", *LATE_SIGNALS) if self.world.signal(name) in signals]
        seen = (self._seen or {}).get(patient.race.get())
        too_late = "early" not in sent and seen == "timeout" and timeout is not None and timeout < LONG_S
        if not sent or too_late:
            await _Job.sleep(self, "", timeout or LONG_S)
            raise SignalTimeout(signals[0])
        name = seen if seen in sent else sent[0]
        return _First(self.world.signal(name), name)

    async def receive(self, topic, item=None):
        self._received[topic] += 1
        return self._received[topic] - 1

    async def gather(self, name, jobs, item=None):
        children = [job.payload for job in jobs]
        if any(child["fails"] for child in children):
            raise JobsFailed(name, [], len(jobs))
        return [self.world.effect(child["label"], child["x"], 0, None) for child in children]

    def restart(self, *, round, x, **_):
        raise _Restart(round, x)


async def _called(function, arguments):
    value = function(*arguments)
    return await value if inspect.isawaitable(value) else value


def _blocking(method):
    return lambda *arguments, **options: asyncio.run(method(*arguments, **options))


class _PlainJob(_Job):
    step, sleep, gather, receive = map(_blocking, (_Job.step, _Job.sleep, _Job.gather, _Job.receive))
    wait_for, wait_for_first = map(_blocking, (_Job.wait_for, _Job.wait_for_first))
    now, wait_all, wait_first = map(_blocking, (_Job.now, _Job.wait_all, _Job.wait_first))
    is_plain = True


class _Transaction:
    """Stands for a step's transaction and for its connection."""

    def __init__(self, rows):
        self.value = None
        self._rows = rows
        self._row = None

    def execute(self, statement, values):
        self._row = tuple(values[1:])
        return self

    def __await__(self):
        yield from ()

    def __enter__(self):
        return self

    def __exit__(self, kind, error, trace):
        if error is None:
            self._rows.append(self._row)

    async def __aenter__(self):
        return self.__enter__()

    async def __aexit__(self, *raised):
        self.__exit__(*raised)
