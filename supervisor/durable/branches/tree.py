"""The branches of a run: the handler itself, and the tasks and threads that it starts outside of steps.

A branch name consists of the parent's name, the function and an ordinal: `/charge_one#2/remind#1`. It is therefore the
same in every run, regardless of the order in which the branches reach their steps.

Always true: no two branches of a run have the same lineage.

Elsewhere: how branches are registered (calls/spawn.py, inferred/watch.py); whether a branch is idle (rest.py).
"""

from __future__ import annotations

import asyncio
import re
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Coroutine, Generator, Iterator, Sequence
from concurrent.futures import Executor, Future
from hashlib import blake2b
from types import coroutine
from typing import TYPE_CHECKING, Any, ClassVar, Final, TypeVar

if TYPE_CHECKING:
    from supervisor.durable.journal.call import Call, Timer

T = TypeVar("T")

_MAX_NAME_LENGTH: Final = 120

running: Final[dict[asyncio.Task[Any] | int, Branch]] = {}
"""The branches of all runs in this process, by their task or the id of their thread."""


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
    function: object = None
    """The function that the branch's thread runs."""
    task: asyncio.Task[Any] | None = None
    thread: int | None = None
    pool: Executor | None = None
    """The executor in which the branch runs or is queued."""
    work: Future[Any] | None = None
    """The future that the executor returned for the branch."""
    call: Call | None = None
    """The call in which it waits, or whose function it runs."""
    durable = False
    """Whether this branch or a descendant has called a step or a wait."""
    error: BaseException | None = None
    """The exception that the branch's function raised."""
    joins: frozenset[object] = frozenset()
    """The waits that received this error. The branches of one `wait_all` or task group share the same wait."""
    error_receivers: tuple[tuple[Branch, int], ...] = ()
    """The branches that received this error through `job`, each with its `last_place` at that moment."""
    background = False
    """Whether the branch has been busy for so long that the run no longer waits for it to become idle."""
    serves = False
    """Whether a library has started it, and it makes calls of a series (inferred/series.py)."""
    is_stranger = False
    """Whether the run knows of the branch only while it is inside a call."""
    label = ""
    """The name of its function."""
    ordinal = 1
    """How many times the parent has started this function, including this branch."""
    is_spawned = False
    """Whether `job.spawn` has started it."""
    latest_call: Call | None = None
    """The most recent call of a spawned branch."""
    ended = False
    began_at = ended_at = 0
    """Values of the counter `Tree.activity_count`."""
    last_place = 0
    """The `place` of the latest step that the branch has called."""
    in_time_at: int | None = None
    """The branch's call count when it last finished within a timeout, in a run that had caught up."""
    keys: dict[str, str] | None = None
    """The idempotency keys that the branch has taken for upcoming steps, by step name."""

    def __init__(self, tree: Tree, parent: Branch | None, lineage: Lineage, *, own: bool) -> None:
        self.tree = tree
        self.parent = parent
        self.lineage = lineage
        self.own = own
        """Whether the application's code has started it, or it is durable."""

    @property
    def is_awaited(self) -> bool:
        """Whether another branch is waiting for this one without going through `job`."""
        return False

    def drops_error(self, joins: set[object]) -> bool:
        """Return whether the branch's error went unobserved, or only reached *joins*, which raised another error."""
        return not self.joins or not self.joins.isdisjoint(joins)

    @property
    def belongs(self) -> bool:
        """Whether the branch is terminated when the run ends."""
        return self.durable

    def mark_durable(self) -> None:
        """Mark the branch and its ancestors as having called a step or a wait."""
        self.background = False
        branch: Branch | None = self
        while branch is not None and not branch.durable:
            branch.durable = branch.own = True
            branch = branch.parent


class Tree:
    """The branches of one run. Every run with a `Job` has a tree, so it stays cheap until a step is called.

    Args:
        package: The top package of the handler's module.
    """

    branch_class: ClassVar[type[Branch]] = Branch
    any_has_spawned: ClassVar[bool] = False
    """Whether any run in this process has ever had a second branch."""
    is_probe = False
    """Whether the tree belongs to the probe of a patch, and not to a run."""
    loop: asyncio.AbstractEventLoop | None = None
    """The event loop of the handler, if that is async."""
    loop_thread: int | None = None
    """The thread of that loop, while the handler runs. Asking Python 3.11 for the running loop takes a system call."""
    root_key: asyncio.Task[Any] | int | None = None
    """The handler's task or thread, once it has started."""
    renames: dict[str, str] | None = None
    """Maps each renamed step name to its family (`family_of`)."""
    activity_count = 0
    """Incremented whenever a branch starts, resumes or finishes."""
    strayed = True
    """Whether any branch may have awaited something unknown to the journal."""
    has_branched = False
    """Whether the application has started a branch. Unlike `alone`, this does not depend on how fast that is."""
    upsets = 0
    """How many of its tasks were cancelled, plus how many errors of calls were delivered."""
    alarms: Sequence[object] = ()
    """The application's own timers, which may keep the job on its worker. A strict run tracks none."""
    dormant: Collection[object] = ()
    """The timeouts that libraries have set. A strict run tracks none."""
    over = False
    """Whether the handler has ended."""

    def __init__(self, package: str, job_id: int) -> None:
        self.job_id = job_id
        self.package = package
        self.root = self.branch_class(self, None, Lineage(""), own=True)
        self.others: dict[Branch, None] = {}
        """The other branches that have not ended."""
        self.timers: dict[Timer, None] = {}
        """The timeouts that the handler has set, until the conductor takes them over."""
        self.unawaited: dict[int, Any] = {}
        """The coroutines of steps and waits that have not started, by id (calls/missing_await.py)."""
        self.asking: set[int] = set()
        """The threads that are calling the conductor. They count as idle only once it has received their call."""
        self.spare: dict[str, Lineage] = {}  # of branches that have ended or not begun, by the name of that branch

    def spawn(self, parent: Branch, label: str, mark: str = "", *, own: bool = True, ordinal: int = 0) -> Branch:
        """Register a branch that *parent* starts.

        Args:
            label: A slash followed by the name of the branch or its function.
            mark: Distinguishes the branch from its siblings, if they do not start in a fixed order.
            ordinal: The occurrence number of this label and mark, if the caller has already counted it.
        """
        ordinal = ordinal or parent.lineage.use(f" {label}{mark}")
        name = f"{parent.lineage.name}{label}{mark}#{ordinal}"
        if len(name) > _MAX_NAME_LENGTH:
            name = "/" + blake2b(name.encode(), digest_size=8).hexdigest()
        lineage = self.spare.pop(name) if name in self.spare else Lineage(name)
        branch = self.branch_class(self, parent, lineage, own=own)
        branch.label, branch.ordinal = label, ordinal
        if not self.is_probe:
            Tree.any_has_spawned = True
        self.others[branch] = None
        self.has_branched = self.has_branched or own
        branch.began_at = self.activity_count = self.activity_count + 1
        return branch

    def ended(self, branch: Branch) -> None:
        """Mark *branch* as finished. Any thread may call this."""
        branch.ended = True
        branch.awaits = branch.coroutine = branch.function = branch.work = None
        if branch.durable:
            self.spare[branch.lineage.name] = branch.lineage
        self.others.pop(branch, None)
        branch.ended_at = self.activity_count = self.activity_count + 1

    @property
    def has_interrupted_step_threads(self) -> bool:
        """Whether a thread is known to be still working for an interrupted step."""
        return False

    @property
    def in_handler(self) -> bool:
        """Whether the handler runs, and not its middleware."""
        return self.root_key is not None and not self.over

    @property
    def alone(self) -> bool:
        """Whether the handler has no other branch, apart from those of libraries."""
        return not self.others or not any(branch.own or branch.pool for branch in list(self.others))

    def family_of(self, name: str) -> str:
        """Return the name under which steps called *name* are counted and matched in this run.

        Steps that once shared a name form a *family*, which takes the current name of its first step.
        """
        return self.renames.get(name, name) if self.renames else name

    def suspends(self, future: Any) -> None:
        """Hook: a task awaits *future* outside a call. Not called once `strayed` is set."""

    def holder(self, name: str) -> Branch | None:
        """The living branch that has the lineage *name*."""
        return next((branch for branch in (self.root, *list(self.others)) if branch.lineage.name == name), None)


@coroutine
def follow(branch: Branch, coro: Coroutine[Any, Any, T]) -> Generator[Any, Any, T]:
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
        if not tree.strayed and branch.call is None and awaits is not None:
            tree.suspends(awaits)
        try:
            resume, sent = coro.send, (yield awaits)
        except GeneratorExit:
            coro.close()
            raise
        except BaseException as error:
            resume, sent = coro.throw, error
