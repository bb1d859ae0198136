"""The handlers whose costs are counted, and the counter of a worker's function calls.

The job `costs.begin` starts the counter. From then on, the worker answers each connection to the Unix socket in the
variable BENCH_COUNTS with the number of calls of each function so far, as JSON. Python and C functions count, in all
threads except the one that answers. Calls during the worker's regular tick are listed apart, with the prefix IN_TICK.
"""

import json
import logging
import math
import os
import socket
import sys
import threading
from collections import Counter
from types import CodeType, FrameType
from typing import Any, Final

from supervisor import Job, handler
from supervisor.service.worker.lifecycle.main import Worker
from supervisor.service.worker.pacing import connections, rule

SOCKET: Final = "BENCH_COUNTS"
IN_TICK: Final = "tick: "
_TICK: Final = Worker._tick.__code__
_calls: Counter[CodeType | tuple[str, CodeType]] = Counter()
_tick_calls: Counter[CodeType | tuple[str, CodeType]] = Counter()
_thread = threading.local()
log = logging.getLogger("bench")


@handler("costs.begin")
async def begin() -> None:
    """Start counting. Threads that the worker has started before are not counted."""
    door = socket.create_server(os.environ[SOCKET], family=socket.AF_UNIX)
    threading.Thread(target=_answer, args=(door,), daemon=True).start()
    # Counting slows jobs down. On a busy machine, pacing would take them for other jobs than these short ones.
    vars(rule).update(HEAVY_S=math.inf, OVERLAP_S=math.inf, BURST_GAP_S=math.inf, MEASURABLE_S=3600.0, PERIOD_S=3600.0)
    vars(connections).update(LONG_WAIT_S=math.inf)
    threading.setprofile(count)
    sys.setprofile(count)


def count(frame: FrameType, event: str, function: Any) -> None:
    """Count a call, as the profile function of a thread."""
    if frame.f_code is _TICK:
        _thread.is_in_tick = event != "return"  # a coroutine also returns when it waits
    calls = _tick_calls if getattr(_thread, "is_in_tick", False) else _calls
    if event == "call":
        calls[frame.f_code] += 1
    elif event == "c_call":
        calls[function.__qualname__, frame.f_code] += 1


def _answer(door: socket.socket) -> None:
    sys.setprofile(None)
    while True:
        with door.accept()[0] as client:
            names: Counter[str] = Counter()
            for prefix, calls in (("", _calls), (IN_TICK, _tick_calls)):
                for called, times in dict(calls).items():
                    name = _name(called) if isinstance(called, CodeType) else f"{_name(called[1])} > {called[0]}"
                    names[prefix + name] += times
            client.sendall(json.dumps(names).encode())


def _name(code: CodeType) -> str:
    return f"{'/'.join(code.co_filename.split('/')[-2:])} {code.co_qualname}"


@handler("costs.empty")
async def empty(n: int) -> None:
    """Do nothing."""


@handler("costs.def")
def synchronous(n: int) -> None:
    """Do nothing in a thread."""


@handler("costs.log")
async def logs(n: int) -> None:
    """Log one line."""
    log.info("sent %s", n)


@handler("costs.fails", max_attempts=1)
async def fails(n: int) -> None:
    """Raise at the only attempt."""
    raise ValueError(n)


@handler("costs.transaction")
async def transaction(job: Job, n: int) -> None:
    """Insert one row in the job's transaction."""
    async with job.transaction() as conn:
        await conn.execute("insert into public.effect values (%s)", [n])


async def _same(n: int) -> int:
    return n


@handler("costs.step")
async def step(job: Job, n: int) -> None:
    """Run one step."""
    await job.step("one", _same, n)


@handler("costs.five-steps")
async def five_steps(job: Job, n: int) -> None:
    """Run five steps."""
    for name in "abcde":
        await job.step(name, _same, n)


@handler("costs.order")
async def order(job: Job, n: int) -> None:
    """Run two steps, wait for a signal, and run two more."""
    await job.step("reserve", _same, n)
    await job.step("charge", _same, n)
    await job.wait_for(f"approval:{n}")
    await job.step("ship", _same, n)
    await job.step("mail", _same, n)
