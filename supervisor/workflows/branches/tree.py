"""The branches of a run: the handler itself, and the tasks and threads that `job.spawn` starts.

A branch name consists of the parent's name, its own and an ordinal: `/charge_one#2/remind#1`. It is therefore the
same in every run, regardless of the order in which the branches reach their steps.

Always true: no two branches of a run have the same lineage.

Elsewhere: how branches are registered (calls/spawn.py); whether a branch is idle (rest.py).
"""

import asyncio
import re
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Generator, Iterator
from contextvars import ContextVar
from hashlib import blake2b
from types import coroutine
from typing import Any, Final

from supervisor.core.runtime.causes import is_caused_by
lazy from supervisor.workflows.journal.call import Call

_MAX_NAME_LENGTH: Final = 120

running: Final[dict[asyncio.Task[Any] | int, Branch]] = {}
"""The branches of all runs in this process, by their task or the id of their thread."""
current_branch: Final[ContextVar[Branch | None]] = ContextVar("branch", default=None)
"""The branch that runs in this context, or that has started the task or thread to which it was copied."""


def here() -> asyncio.Task[Any] | int:
    """The caller's key in `running`."""
    loop = asyncio._get_running_loop()
    return (loop and asyncio.current_task(loop)) or threading.get_ident()


def upwards(branch: Branch | None) -> Iterator[Branch]:
    """Yield *branch* and its ancestors, up to the handler."""
    while branch is not None:
        yield branch
        branch = branch.parent


def lineages_of(name: str) -> Iterator[str]:
    """Yield the branch *name* and the names of its ancestors, up to the handler."""
    yield name
    while name:
        name = name.rpartition("/")[0]
        yield name


def functions_of(name: str) -> str:
    """The *name* of a branch without items and ordinals. The branches of one loop or pool share it."""
    return re.sub(r"(~[^/#]*)?#\d+", "", name)


class Lineage:
    """The name under which a branch records its steps, and its counters for each step name and branch name."""

    __slots__ = ("calls", "name", "uses")

    def __init__(self, name: str) -> None:
        self.name = name
        self.uses: defaultdict[str, int] = defaultdict(int)
        self.calls = 0

    def use(self, name: str) -> int:
        """Count a use of *name*, and return its number."""
        turn = self.uses[name] = self.uses[name] + 1
        return turn


class Branch:
    """A task or a thread of a handler."""

    awaits: Any = None
    """The future on which the branch's task is suspended."""
    coroutine: Any = None
    """What its task runs. A stack trace cannot find it through `follow`."""
    task: asyncio.Task[Any] | None = None
    call: Call | None = None
    """The call in which it waits, or whose function it runs."""
    error: BaseException | None = None
    """The exception that the branch's function raised."""
    joins: frozenset[object] = frozenset()
    """The waits that received this error. The branches of one `wait_all` or task group share the same wait."""
    error_receivers: tuple[tuple[Branch, int], ...] = ()
    """The branches that received this error through `job`, each with its `last_place` at that moment."""
    latest_call: Call | None = None
    """The most recent call of a spawned branch."""
    ended = False
    last_place = 0
    """The `place` of the latest step that the branch has called."""
    keys: dict[str, str] | None = None
    """The idempotency keys that the branch has taken for upcoming steps, by step name."""

    def __init__(self, tree: Tree, parent: Branch | None, lineage: Lineage) -> None:
        self.tree = tree
        self.parent = parent
        self.lineage = lineage

    def drops_error(self, joins: set[object]) -> bool:
        """Return whether the branch's error went unobserved, or only reached *joins*, which raised another error."""
        return not self.joins or not self.joins.isdisjoint(joins)


class Tree:
    """The branches of one run. Every run with a `Job` has a tree, so it stays cheap until a step is called."""

    loop: asyncio.AbstractEventLoop | None = None
    """The event loop of the handler, if that is async."""
    loop_thread: int | None = None
    """The thread of that loop, while the handler runs."""
    root_key: asyncio.Task[Any] | int | None = None
    """The handler's task or thread, once it has started."""
    renames: dict[str, str] | None = None
    """Maps each renamed step name to its family (`family_of`)."""
    activity_count = 0
    """Incremented whenever a branch starts, resumes or finishes."""
    has_branched = False
    """Whether the application has started a branch. Unlike `alone`, this does not depend on how fast that is."""
    upsets = 0
    """How many of its tasks were cancelled, plus how many errors of calls were delivered."""
    enqueued: deque[tuple[int, str]] | None = None
    """The id and kind of the latest jobs that a `@handler` has enqueued outside steps."""
    over = False
    """Whether the handler has ended."""

    def __init__(self, job_id: int) -> None:
        self.job_id = job_id
        self.root = Branch(self, None, Lineage(""))
        self.others: dict[Branch, None] = {}
        """The other branches that have not ended."""
        self.unawaited: dict[int, Any] = {}
        """The coroutines of steps and waits that have not started, by id (calls/missing_await.py)."""

    def spawn(self, parent: Branch, label: str, suffix: str) -> Branch:
        """Create a branch that *parent* spawns. It joins `others` when it starts.

        Args:
            label: A slash followed by the name of the branch.
            suffix: Distinguishes the branch from its siblings, if they do not start in a fixed order.
        """
        ordinal = parent.lineage.use(f" {label}{suffix}")
        name = f"{parent.lineage.name}{label}{suffix}#{ordinal}"
        if len(name) > _MAX_NAME_LENGTH:
            name = "/" + blake2b(name.encode(), digest_size=8).hexdigest()
        self.has_branched = True
        self.activity_count += 1
        return Branch(self, parent, Lineage(name))

    def ended(self, branch: Branch) -> None:
        """Mark *branch* as finished. Any thread may call this."""
        branch.ended = True
        branch.awaits = branch.coroutine = None
        self.others.pop(branch, None)
        self.activity_count += 1

    @property
    def in_handler(self) -> bool:
        """Whether the handler runs, and not its middleware."""
        return self.root_key is not None and not self.over

    @property
    def alone(self) -> bool:
        """Whether the handler has no other branch."""
        return not self.others

    def family_of(self, name: str) -> str:
        """Return the name under which steps called *name* are counted and matched in this run.

        Steps that once shared a name form a *family*, which takes the current name of its first step.
        """
        return self.renames.get(name, name) if self.renames else name

    def inherited_branch(self) -> Branch | None:
        """The branch whose context the caller has. None in a thread that was started without one."""
        branch = current_branch.get()
        return branch if branch is not None and branch.tree is self else None

    def holder(self, name: str) -> Branch | None:
        """The living branch that has the lineage *name*."""
        return next((branch for branch in (self.root, *list(self.others)) if branch.lineage.name == name), None)


@coroutine
def follow[T](branch: Branch, coro: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
    """Await *coro* for *branch*, tracking each time that it resumes and the future that it then awaits."""
    tree = branch.tree
    resume: Callable[[Any], Any] = coro.send
    sent: Any = None
    while True:
        tree.activity_count += 1
        awaits = branch.awaits = None
        try:
            awaits = branch.awaits = resume(sent)
        except StopIteration as end:
            value: T = end.value
            return value
        finally:
            sent = None  # an error would refer to this frame
        try:
            resume, sent = coro.send, (yield awaits)
        except GeneratorExit:
            coro.close()
            raise
        except BaseException as error:
            resume, sent = coro.throw, error


def has_step_after_error(call: Call, *, by_parents: bool) -> bool:
    """Return whether the branch that received the error of *call*, or an ancestor, has called a step since."""
    branch = call.receiver
    seen = call.stored.seen or call.stored.place
    while branch is not None and not call.handled:
        if branch.last_place > seen:
            return True
        branch = branch.parent if by_parents and branch.ended else None
    return call.handled or _was_handled_by_waiter(call.receiver, call.error)


def _was_handled_by_waiter(branch: Branch | None, error: BaseException | None) -> bool:
    """Return whether *error* ended the spawned *branch*, and a branch that awaited it has called a step since."""
    if branch is None or branch.error is None or not is_caused_by(branch.error, error):
        return False
    return any(
        waiter.last_place > place_at_error or _was_handled_by_waiter(waiter, error)
        for waiter, place_at_error in branch.error_receivers
    )
