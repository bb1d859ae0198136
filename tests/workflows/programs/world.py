"""What programs call: a provider that writes everything into a ledger.

Always true: the provider's only state is the ledger. A ledger in a file survives each kill, takes no lock that a
stopped process could hold, and does not depend on the database.
"""

import asyncio
import functools
import json
import linecache
import os
import random
import threading
import time
import zlib
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from supervisor import Cancel, EndedStep, NewJob, Reject
from supervisor.core.model.steps import inside_step
from supervisor.errors import JobsFailed, SignalTimeout
from tests.workflows.programs.tree import ALWAYS, ways_of

TABLE = "create table program_effect (trial text not null, label text not null, x bigint not null)"
LATE_SIGNALS = ("late", "later")
"""They are sent while the job runs or waits. "early" is sent before, and the others never."""
LONG_S = 30 * 86_400.0
"""A time that never passes."""
_DAWDLE_S = 0.001


class Boom(Exception):
    """The provider has refused a call."""


ERRORS = (Boom, SignalTimeout, JobsFailed)


class Event(NamedTuple):
    """One line of a ledger.

    Attributes:
        what: run (value: its pid), call (an effect), write (an effect if it is committed), failure, find, said,
            saw, undo, in (value: the step of an effect), or reverse.
        run: The token of the run.
    """

    what: str
    run: int
    label: str = ""
    value: Any = None
    key: str | None = None


class Hidden:
    """A label that nothing but the provider can read, as in a client for one customer. Such steps look all alike."""

    def __init__(self, label):
        self._label = label

    def __str__(self):
        return self._label


class Ledger:
    def __init__(self):
        self._events = []

    def add(self, event):
        self._events.append(event)

    def events(self):
        return list(self._events)


class FileLedger:
    def __init__(self, path):
        self._path = Path(path)

    def add(self, event):
        with self._path.open("ab", buffering=0) as file:
            file.write(json.dumps(event).encode() + b"\n")

    def events(self):
        whole_lines = self._path.read_text().split("\n")[:-1] if self._path.exists() else []
        return [Event(*json.loads(line)) for line in whole_lines]


ledgers: dict[str, Ledger] = {}
"""The ledgers of trials in this process. The name of any other trial is the path of its file."""


def ledger_of(trial):
    return ledgers.get(trial) or FileLedger(trial)


class Sender:
    """Sends the next two messages of each topic for which a job waits in vain."""

    ASKED = """
        select distinct s.job_id, s.name, j.payload ->> 'source' ~ '# ways:.* keyed'
          from supervisor.step s left join supervisor.job j on j.id = s.job_id
         where s.kind = 'message' and s.state = 'waiting' and s.job_id > %s
           and not exists (select from supervisor.message where job_id = s.job_id and topic = s.name and not taken)"""
    BY_ID = "select 1 where supervisor.try_send(%s, %s, %s) is null"
    BY_KEY = """
        with living as materialized (select payload ->> 'trial' as key from supervisor.job where id = %s for key share)
        select 1 from living, supervisor.send_or_start('program.heir', living.key, %s, %s)"""

    def __init__(self, after=0):
        self._after = after
        self._sent = Counter()

    def answer(self, rows):
        """*rows* runs a statement and returns its rows. Returns whether any job had waited."""
        asked = rows(self.ASKED, self._after)
        for job, topic, keyed in asked:
            for _ in range(2):
                sent = rows(self.BY_KEY if keyed else self.BY_ID, job, topic, str(self._sent[job, topic]))
                self._sent[job, topic] += len(sent)
        return bool(asked)


def chunks_of(rows, job):
    """What a new reader of the stream of *job* gets. *rows* runs a statement and returns its rows."""
    read = "select what, value::json from supervisor.read_streams(null, array[%s::bigint], '{main}', '{0}', 9999)"
    return [value for what, value in rows(read, job) if what == "chunk"]


class World:
    """The `w` of one run of a program."""

    def __init__(self, job, ledger, arguments):
        self.arguments = arguments
        self.trial = arguments["trial"]
        self._job = job
        self._ledger = ledger

    def begin(self):
        self._note("run", "", [os.getpid(), time.monotonic()])

    def _note(self, what, label, value=None, key=None):
        self._ledger.add(Event(what, self._job.token, label, value, key))

    # ---- the provider. No await follows an effect, so a call that was cancelled had none.

    async def call(self, label, x, fails=0, key=None, now=None):
        self._say(label)
        await self.dawdle()
        return self.effect(label, x, fails, key)

    def call_plain(self, label, x, fails=0, key=None, now=None):
        self._say(label)
        self.dawdle_plain()
        return self.effect(label, x, fails, key)

    async def call_with_key(self, label, x, fails, name, now=None):
        await self.dawdle()
        return self.effect(label, x, fails, self._job.step_key(name))

    def call_plain_with_key(self, label, x, fails, name, now=None):
        self.dawdle_plain()
        return self.effect(label, x, fails, self._job.step_key(name))

    def _say(self, label):
        """Half of these calls begin by writing their label to a stream. The oracle has none."""
        if hasattr(self._job, "stream") and mix(str(label)) % 2:
            self._job.stream().write(str(label))
            self._note("said", str(label))

    def effect(self, label, x, fails, key):
        label = str(label)
        self._may_fail(label, fails, key)
        self._note_step(label)
        self._note("call", label, x, key)
        return mix(label, x)

    def find(self, label, *_):
        label = str(label)
        self._note("find", label)
        calls = [one for one in self._ledger.events() if one.what == "call" and one.label == label]
        return mix(label, calls[0].value) if calls else None

    async def write(self, conn, label, x, fails):
        await conn.execute(_NAMES["INSERT"], [self.trial, label, x])
        return self.wrote(label, x, fails)

    def write_plain(self, conn, label, x, fails):
        conn.execute(_NAMES["INSERT"], [self.trial, label, x])
        return self.wrote(label, x, fails)

    def give_up_once(self):
        if not any(one.what == "undo" for one in self._ledger.events()):
            raise Cancel("gives up")

    def may_give_up(self, x):
        if x % 8:
            raise (Reject if x % 2 else Cancel)(f"gives up with {x}")

    def _note_step(self, label):
        if "compensated" in ways_of(self.arguments.get("source", "")):
            self._note("in", label, inside_step.get().label)

    def reverse(self, label, key):
        self._note("reverse", label, None, key)

    def undo(self, value):
        """Take back the call that has returned *value*."""
        calls = (one for one in self._ledger.events() if one.what == "call")
        self._note("undo", next(one.label for one in calls if mix(one.label, one.value) == value))

    def wrote(self, label, x, fails):
        self._may_fail(label, fails, None)
        self._note_step(label)
        self._note("write", label, x)
        return mix(label, x)

    def _may_fail(self, label, fails, key):
        if fails and self._failures(label) < fails:
            self._note("failure", label, fails, key)
            raise Boom(label)

    def _failures(self, label):
        # A run that has lost its lease may call late. It must not succeed because its successor has failed.
        events = self._ledger.events()
        return sum(one.what == "failure" and one.label == label and one.run <= self._job.token for one in events)

    def finished(self, name):
        return EndedStep(name=name)

    def child(self, label, x, fails):
        return NewJob("program.child", {"trial": self.trial, "label": label, "x": x, "fails": fails}, max_crashes=1000)

    # ---- ways to get the next message of a topic. The messages of each topic are 0, 1, 2, ...

    async def impatient(self, job, topic, **item):
        with suppress(TimeoutError):
            return await job.receive(topic, timeout=self.arguments["short_s"], **item)
        return await job.receive(topic, **item)

    def impatient_plain(self, job, topic, **item):
        with suppress(TimeoutError):
            return job.receive(topic, timeout=self.arguments["short_s"], **item)
        return job.receive(topic, **item)

    async def until(self, job, topic, **item):
        return (await job.receive_until(topic, len, **item))[0]

    def until_plain(self, job, topic, **item):
        return job.receive_until(topic, len, **item)[0]

    async def limited(self, job, topic, **item):
        with suppress(TimeoutError):
            async with job.timeout(self.arguments["short_s"], **item):
                return await job.receive(topic, **item)
        return await job.receive(topic, **item)

    def limited_plain(self, job, topic, **item):
        with suppress(TimeoutError), job.timeout(self.arguments["short_s"], **item):
            return job.receive(topic, **item)
        return job.receive(topic, **item)

    async def raced(self, job, topic, **item):
        """Two branches wait for the topic, and only one may take a message."""
        both = [job.spawn("listen", job.receive, topic) for _ in range(2)]
        first = await job.wait_first(both)
        for one in both:
            one.cancel()
        return await first

    def raced_plain(self, job, topic, **item):
        both = [job.spawn("listen", job.receive, topic) for _ in range(2)]
        first = job.wait_first(both)
        for one in both:
            one.cancel()
        return first.result()

    # ---- what differs from run to run

    async def dawdle(self):
        if random.random() < 0.25:
            await asyncio.sleep(random.random() * _DAWDLE_S)
        for _ in range(random.choice([0, 0, 1, 3, 8])):
            await asyncio.sleep(0)

    async def dawdle_in_thread(self):
        await asyncio.to_thread(self.dawdle_plain)

    def dawdle_plain(self):
        if random.random() < 0.5:
            threading.Event().wait(random.random() * _DAWDLE_S)

    def clock(self):
        return time.time()

    # ---- what the handler sees

    def saw(self, label, value):
        self._note("saw", label, value)
        return value

    def race(self, label):
        """The next statement is a race, whose end is seen under *label*. Only the oracle needs to know."""

    def signal(self, name):
        return f"{self.trial} {name}"

    def first(self, answer):
        """A signal's value is its short name."""
        return answer.value if answer.name == self.signal(answer.value) else f"{answer.value} under another name"


def mix(*values):
    return zlib.crc32(json.dumps(values).encode())


def told(error):
    return [type(error).__name__, *(error.args if isinstance(error, Boom) else ())]


def ended(end):
    """What `return_exceptions=True` has given. Which of several errors it is depends on a race."""
    if isinstance(end, BaseException):
        return "failed" if isinstance(end, ERRORS) else repr(end)
    return end


_NAMES = {
    **{one.__name__: one for one in (Boom, Hidden, SignalTimeout, functools.partial)},
    **{one.__name__: one for one in (mix, told, ended)},
    "shuffled": lambda count: random.sample(range(count), count),
    "ALWAYS": ALWAYS,
    "ERRORS": ERRORS,
    "INSERT": "insert into program_effect values (%s, %s, %s)",
    "LONG": LONG_S,
    "MOMENT": 2 * _DAWDLE_S,
    "AT_ONCE": lambda attempt: 0,
}


def function_of(source, short_s, find_after_s):
    """The function that *source* defines. *find_after_s* is None for the oracle."""
    names = {
        **_NAMES,
        "__name__": "program",
        "SHORT": short_s,
        "PAUSE": lambda attempt: short_s,  # with jitter, a run would wait in place for the rest of a pause
        "FIND_AFTER": {} if find_after_s is None else {"find_after": find_after_s},
    }
    exec(_compiled(source), names)
    return names["program"]


@functools.lru_cache(256)
def _compiled(source):
    name = f"<program {zlib.crc32(source.encode()):x}>"
    linecache.cache[name] = (len(source), None, source.splitlines(keepends=True), name)
    return compile(source, name, "exec")
