"""The messages with which jobs and slots pass between regular and extra workers. README.md shows their order.

    regular worker -> parent   HandOver, Retiring, CallEnded
    parent -> regular worker   Apart, HandedOver, Lent, CallEnded
    parent -> extra worker     TakeOver
    extra worker -> parent     TookOver, Retiring, CallEnded

Elsewhere: all other messages, and the rules for every message (messages.py).
"""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

from supervisor.wire.worker_config import Role

CallKey: TypeAlias = tuple[int, int]
"""The id and the token of a call's first job."""


class HandlerCall(NamedTuple):
    """One call of a handler, which uses one slot: a job, or the jobs of a batch."""

    runs: tuple[tuple[int, int], ...]  # the id and the token of each job
    queues: tuple[str, ...]  # the queue of each job
    main_thread: bool  # whether it keeps its worker from starting any other job

    @property
    def key(self) -> CallKey:
        return self.runs[0]


@dataclass(frozen=True, slots=True)
class Apart:
    """Which jobs a regular worker hands over, and which it does not claim."""

    quarantined: tuple[str, ...] = ()  # kinds, possibly cut as on the scoreboard
    full: tuple[str, ...] = ()  # kinds for which there is no extra worker at present
    isolates: bool = True  # whether jobs with `isolated=True` get their own processes
    t: Literal["apart"] = "apart"

    @property
    def key(self) -> Hashable:
        return self.t


@dataclass(frozen=True, slots=True)
class HandOver:
    """The worker has lent a slot to *call*, whose jobs are leased to *session*, and asks for an extra worker."""

    call: HandlerCall
    kind: str
    role: Role
    session: int
    max_memory_mb: int | None = None
    suspect: bool = False  # also with the role ISOLATED
    t: Literal["hand_over"] = "hand_over"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call.key)


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Move the leases of *call* from *session* to this worker's session, and run it. The reply is TookOver."""

    call: HandlerCall
    session: int
    t: Literal["take_over"] = "take_over"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call.key)


@dataclass(frozen=True, slots=True)
class TookOver:
    """The extra worker holds these *jobs* of the call. CallEnded follows, even if there are none."""

    call: CallKey
    jobs: tuple[int, ...]
    t: Literal["took_over"] = "took_over"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call)


@dataclass(frozen=True, slots=True)
class HandedOver:
    """An extra worker holds these *jobs* of the call. Release the others. The slot stays lent until CallEnded."""

    call: CallKey
    jobs: tuple[int, ...]
    t: Literal["handed_over"] = "handed_over"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call)


@dataclass(frozen=True, slots=True)
class Lent:
    """A predecessor of this worker has lent a slot to *call*, or still runs it."""

    call: HandlerCall
    t: Literal["lent"] = "lent"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call.key)


@dataclass(frozen=True, slots=True)
class CallEnded:
    """No worker holds a job of this call any more, so its slot is free."""

    call: CallKey
    t: Literal["call_ended"] = "call_ended"

    @property
    def key(self) -> Hashable:
        return (self.t, self.call)


@dataclass(frozen=True, slots=True)
class Retiring:
    """The worker starts no more jobs, although it has free slots. CallEnded follows for each of its running *calls*."""

    calls: tuple[HandlerCall, ...]
    limit: str | None = None  # the limit that it has reached; None if it is draining
    t: Literal["retiring"] = "retiring"

    @property
    def key(self) -> Hashable:
        return self.t


HandOverMessage = Apart | HandOver | TakeOver | TookOver | HandedOver | Lent | CallEnded | Retiring
