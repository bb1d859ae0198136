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
from tests.workflows.programs import patient
from tests.workflows.programs.tree import ALWAYS
from tests.workflows.programs.world import ERRORS, LATE_SIGNALS, LONG_S, Boom, Ledger, World, function_of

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
    ledger, job = _Effects(), (_Job if source.startswith("async") else _PlainJob)(seen)
    result, error = _run(source, job, _OracleWorld(job, ledger, overcome))
    for scope in job.background:
        scope.cut = error is not None
    return Expected(ledger.effects, result, error)


def plainly(source):
    """Run an async program under asyncio, which decides its races. Returns its events, rows, result and error."""
    ledger, job = Ledger(), _RacingJob()
    result, error = _run(source, job, _InMemory(job, ledger, {"trial": "memory"}))
    return ledger.events(), job.rows, result, error


def _run(source, job, world):
    async def awaited(round, x):
        try:
            return await program(job, world, round, x)
        finally:
            await job.finish()

    program = function_of(source, _SHORT_S, None)
    job.world, state = world, (0, 0)
    while True:
        try:
            if inspect.iscoroutinefunction(program):
                return asyncio.run(awaited(*state)), None
            return program(job, world, *state), None
        except _Restart as restart:
            state = restart.args
        except ERRORS as error:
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
    limited_plain = raced_plain = _receive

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

    dawdle_in_thread = dawdle

    def dawdle_plain(self):
        pass

    def race(self, label):
        patient.race.set(label)


class _Job(patient.PatientJob):
    """Stands for `job` in an async program."""

    token = version = 1

    def __init__(self, seen):
        self.rows = []
        self.world = None
        super().__init__(seen, LONG_S)
        self._received = Counter()

    async def finish(self):
        """Let the background branches end, which they have already."""

    def step_key(self, name, item=None):
        return None

    async def step(self, name, function, *arguments, find=None, attempts=1, backoff=None, timeout=None, item=None):
        for _ in range(attempts - 1):
            with suppress(Boom):
                return await _called(function, arguments)
        return await _called(function, arguments)

    def undo(self, finished, *arguments, **options):
        return self.step(finished.name, *arguments, **options)

    async def step_transaction(self, name, function, *arguments, timeout=None, item=None):
        conn = _Connection()
        value = await _called(function, (conn, *arguments))
        self.rows += conn.rows
        return value

    def uuid(self, item=None):
        pass

    random = uuid

    async def now(self, item=None):
        pass

    async def sleep(self, name, seconds, item=None):
        await self._pass(seconds)

    async def _pass(self, seconds):
        if seconds >= LONG_S:
            raise patient.Never

    async def wait_for(self, signal, timeout=None, item=None):
        return (await _Job.wait_for_first(self, [signal], timeout)).value

    async def wait_for_first(self, signals, timeout=None, item=None):
        sent = [name for name in ("early", *LATE_SIGNALS) if self.world.signal(name) in signals]
        seen = self._seen.get(patient.race.get())
        too_late = "early" not in sent and seen == "timeout" and timeout is not None and timeout < LONG_S
        if not sent or too_late:
            await self._pass(timeout or LONG_S)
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
    step_transaction = _blocking(_Job.step_transaction)
    is_plain = True


class _RacingJob(_Job):
    """Its branches are tasks, its waits take time, and its timeouts cancel."""

    def __init__(self):
        super().__init__({})
        self._background = []

    async def finish(self):
        await asyncio.gather(*(branch.task for branch in self._background))
        self._background.clear()

    async def _pass(self, seconds):
        await asyncio.sleep(seconds)

    def spawn(self, name, function, *arguments, item=None, limit=None):
        branch = _RacingBranch(function(*arguments))
        self._background += [branch] * name.startswith("background")
        return branch

    async def wait_all(self, branches, return_exceptions=False):
        return await asyncio.gather(*(branch.task for branch in branches), return_exceptions=return_exceptions)

    async def wait_first(self, branches):
        done, _ = await asyncio.wait([branch.task for branch in branches], return_when=asyncio.FIRST_COMPLETED)
        return next(branch for branch in branches if branch.task in done)

    def timeout(self, seconds, item=None):
        return asyncio.timeout(seconds)


class _RacingBranch:
    def __init__(self, coroutine):
        self.task = asyncio.create_task(coroutine)
        self.cancel = self.task.cancel

    def result(self):
        return self.task


class _Connection:
    """Stands for the connection of a step's transaction, both sync and async."""

    def __init__(self):
        self.rows = []

    def execute(self, statement, values):
        self.rows.append(tuple(values[1:]))
        return self

    def __await__(self):
        yield from ()
