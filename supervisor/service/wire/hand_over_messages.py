"""The messages with which jobs and slots pass between regular and extra workers. README.md shows their order.

    regular worker -> parent   HandOver, Stuck, Retiring, CallEnded
    parent -> regular worker   Offer, HandedOver, Lent, CallEnded, Retire, Resume
    parent -> extra worker     TakeOver, Retire, QueryAnswer
    extra worker -> parent     TookOver, Takes, Stuck, Retiring, CallEnded, ForwardQuery

Elsewhere: all other messages, and the rules for every message (messages.py).
"""

from dataclasses import dataclass, field
from typing import Any, Final, Literal, NamedTuple

from supervisor.service.wire.worker_config import Role

type CallKey = tuple[int, int]
"""The id and the token of a call's first job."""
FORWARDED_QUERIES: Final = frozenset({"open_session", "take_over", "work", "close_session"})
"""The functions of db/queries that the parent calls for an isolated run."""


class HandlerCall(NamedTuple):
    """One call of a handler, which uses one slot: a job, or the jobs of a batch."""

    runs: tuple[tuple[int, int], ...]  # the id and the token of each job
    queues: tuple[str, ...]  # the queue of each job
    main_thread: bool  # whether it keeps its worker from starting any other job
    size: int = 0  # the characters of its payloads and headers

    @property
    def key(self) -> CallKey:
        return self.runs[0]


class ProcessNeeds(NamedTuple):
    """What the handler of a kind requires of the process that runs it."""

    kind: str
    handler: str  # the handler's own kind, of which *kind* may be an alias
    reuses: bool = False
    has_lazy_hooks: bool = False
    batch: int = 1
    max_memory_mb: int | None = None
    max_processes: int | None = None
    min_processes: int = 0
    queue: str = ""  # the queue of an isolated handler


@dataclass(frozen=True, slots=True)
class Offer:
    """Which jobs a regular worker hands over, and how many of them it may claim.

    The isolated kinds compete for the same processes, so each figure in *room* assumes that only its kind is claimed.
    """

    quarantined: tuple[str, ...] = ()  # kinds, possibly cut as on the scoreboard
    room: dict[str, int] = field(default_factory=dict)  # for how many calls of a kind there are extra workers
    seen: int = 0  # how many hand-overs of this worker *room* accounts for
    isolates: bool = True  # whether isolated jobs get their own processes; with `min_processes` they always do
    coming: dict[str, int] = field(default_factory=dict)  # for how many further calls there will soon be room
    paced: tuple[str, ...] = ()  # the kinds whose coming room depends on pacing, and not on a start
    suspects_wait: tuple[str, ...] = ()  # the kinds whose suspects must not be claimed now
    t: Literal["offer"] = "offer"


@dataclass(frozen=True, slots=True)
class Takes:
    """Pacing lets this quarantine worker hold so many *calls* in all."""

    calls: int
    t: Literal["takes"] = "takes"


STUCK_THREAD: Final = "stuck_thread"
"""The only limit that a worker may ignore: it goes on claiming if no replacement can start next to it."""


@dataclass(frozen=True, slots=True)
class Stuck:
    """A thread has outlived its attempt. The parent answers with Retire if there is room for a replacement."""

    t: Literal["stuck"] = "stuck"


@dataclass(frozen=True, slots=True)
class Resume:
    """Claim again after a Retire for STUCK_THREAD, because the replacement could not start after all."""

    t: Literal["resume"] = "resume"


@dataclass(frozen=True, slots=True)
class Retire:
    """Start no more jobs, as if the worker had noticed this *limit* itself. Unlike a drain, this has no deadline."""

    limit: str
    t: Literal["retire"] = "retire"


@dataclass(frozen=True, slots=True)
class HandOver:
    """The worker has lent a slot to *call*, whose jobs are leased to *session*, and asks for an extra worker."""

    call: HandlerCall
    role: Role
    session: int
    needs: ProcessNeeds
    suspect: bool = False  # also with the role ISOLATED
    priority: int = 0
    t: Literal["hand_over"] = "hand_over"


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Move the leases of *call* from *session* to this worker's session, and run it. The reply is TookOver."""

    call: HandlerCall
    session: int
    t: Literal["take_over"] = "take_over"


@dataclass(frozen=True, slots=True)
class TookOver:
    """The extra worker holds these *jobs* of the call. CallEnded follows, even if there are none."""

    call: CallKey
    jobs: tuple[int, ...]
    t: Literal["took_over"] = "took_over"


@dataclass(frozen=True, slots=True)
class HandedOver:
    """An extra worker holds these *jobs* of the call. Release the others. The slot stays lent until CallEnded."""

    call: CallKey
    jobs: tuple[int, ...]
    t: Literal["handed_over"] = "handed_over"


@dataclass(frozen=True, slots=True)
class Lent:
    """A predecessor of this worker has lent a slot to *call*, or still runs it."""

    call: HandlerCall
    t: Literal["lent"] = "lent"


@dataclass(frozen=True, slots=True)
class CallEnded:
    """No worker holds a job of this call any more, so its slot is free."""

    call: CallKey
    t: Literal["call_ended"] = "call_ended"


@dataclass(frozen=True, slots=True)
class Retiring:
    """The worker starts no more jobs, although it has free slots. CallEnded follows for each of its running *calls*."""

    calls: tuple[HandlerCall, ...]
    limit: str | None = None  # the limit that it has reached; None if it is draining
    t: Literal["retiring"] = "retiring"


@dataclass(frozen=True, slots=True)
class ForwardQuery:
    """Call one of the `FORWARDED_QUERIES` with a connection and these *arguments*. The reply is QueryAnswer."""

    query: str
    arguments: dict[str, Any]
    t: Literal["forward_query"] = "forward_query"


@dataclass(frozen=True, slots=True)
class QueryAnswer:
    """The query's *result*, pickled and in Base64. Without one the query did nothing, unless that is *unsure*."""

    result: str | None
    unsure: bool = False
    t: Literal["query_answer"] = "query_answer"


HandOverMessage = (
    Offer
    | Takes
    | Stuck
    | Retire
    | Resume
    | HandOver
    | TakeOver
    | TookOver
    | HandedOver
    | Lent
    | CallEnded
    | Retiring
    | ForwardQuery
    | QueryAnswer
)
