"""The handlers that run a program. They are declared once, and each step reports to the books of the current shop."""

from dataclasses import dataclass, field
from typing import ClassVar

from psycopg import AsyncConnection

from supervisor import AsyncJob, Cancel, Ended, Job, NewJob, Reject, handler, workflow
from supervisor.errors import JobsFailed
from tests.workflows.ledger.books import Books
from tests.workflows.ledger.programs import MOST_NAMES, MOST_WORKFLOWS, STYLES, Node, Program

TWO_WEEKS = 14 * 86_400


@dataclass
class Shop:
    """The deployed code, and the state of the systems that it calls."""

    current: ClassVar[Shop]

    program: Program
    books: Books = field(default_factory=Books)
    is_broken: bool = True
    refunds_fail: bool = False
    mistakes: dict[str, str] = field(default_factory=dict)
    """What a deploy has done to each kind: "step" inserts a step, and "value" breaks a return annotation."""
    had_mistakes: bool = False


def _fail(job: Job, error: type[Cancel]) -> None:
    if Shop.current.is_broken:
        Shop.current.books.fails(job.id)
        raise error("out of order")


async def call(job: Job, name: str, where: str, may_fail: bool) -> tuple[int, str, str]:
    Shop.current.books.attempts(job.id, name)
    if may_fail:
        _fail(job, Cancel)
    Shop.current.books.does(job.id, name, where, job.step_key())
    return job.id, name, job.step_key()


async def insert(conn: AsyncConnection, job: Job, name: str, where: str) -> None:
    await conn.execute("insert into public.booking values (%s, %s)", [job.id, name])
    await call(job, name, where, False)


async def verify(job: Job, name: str, where: str, rejects: bool) -> None:
    Shop.current.books.attempts(job.id, name)
    if Shop.current.mistakes.get(job.kind) == "value":
        return 1
    _fail(job, Reject if rejects else Cancel)
    await call(job, name, where, False)
    return None


async def leg(job: Job, gather: str, where: str, payment: str) -> tuple[int, str, str]:
    Shop.current.books.attempts_leg(job.id, job.step_key("leg"))
    if job.kind == "unreliable leg":
        _fail(job, Cancel)
    return int(job.headers["supervisor-parent-job"]), gather, str(job.id)


async def nothing() -> None: ...


async def refund(job: Job, receipt: tuple[int, str, str]) -> None:
    if Shop.current.refunds_fail:
        raise Cancel("the bank is closed")
    Shop.current.books.owns(job.id, job.step_key())
    Shop.current.books.reverses(*receipt, by=job.id)


async def release(job: Job, receipt: tuple[int, str, str] | None) -> None:
    if receipt is not None:
        await refund(job, receipt)


async def clean_up(job: AsyncJob, ended: Ended) -> None:
    """It reverses only charges."""
    for step in reversed(ended.steps):
        if step.name.startswith("charge"):
            await job.undo(step, refund, job, tuple(step.value))


async def _block(job: AsyncJob, body: tuple[Node, ...], path: str, item: int | None, payment: str) -> None:
    books = Shop.current.books
    for at, (what, name, variant, parts) in enumerate(body):
        where = f"{path}.{at}"
        match what:
            case "charge" | "reserve" | "mail":
                *_, payment = await job.step(name, call, job, name, where, variant and bool(at), item=item)
            case "row":
                await job.step_transaction(name, insert, job, name, where, item=item)
            case "verify":
                await job.step(name, verify, job, name, where, variant, item=item)
            case "sleep":
                await job.sleep(name, TWO_WEEKS, item=item)
                books.wakes(job.id, name, where)
            case "signal":
                await job.wait_for(f"{job.kind} {name}", item=item)
            case "message":
                await job.receive(name, item=item)
            case "loop":
                for turn in (1, 2):
                    await _block(job, parts[0], f"{where}/{turn}", turn if variant else None, payment)
            case "branches":
                await job.wait_all(
                    [job.spawn(f"b{n}", _block, job, one, f"{where}/{n}", None, payment) for n, one in enumerate(parts)]
                )
            case "gather" | "legs":
                payload = {"gather": name, "where": where, "payment": payment * (variant and what == "gather")}
                kinds = parts if what == "gather" else ("leg", "unreliable leg")
                books.attempts(job.id, name)
                try:
                    await job.gather(name, [NewJob(kind, payload) for kind in kinds], item=item)
                except JobsFailed as error:
                    books.loses(job.id, [one.id for one in error.failed])
                    raise


async def order(job: AsyncJob, gather: str = "", where: str = "", payment: str = "") -> None:
    if Shop.current.mistakes.get(job.kind) == "step":
        await job.step("inserted", nothing)
    if job.version > 1:
        await job.step("versioned", nothing)
    await _block(job, Shop.current.program[job.kind], "", None, "")


def declare() -> None:
    for kind in ("leg", "unreliable leg"):
        handler(kind)(leg)
    reversals = {"charge": refund, "legs": refund, "reserve": release}
    compensate = {f"{what}{n}": function for what, function in reversals.items() for n in range(MOST_NAMES)}
    options = {"compensate": {"compensate": compensate}, "when_dead": {"when_dead": workflow("clean up")(clean_up)}}
    for style in STYLES:
        for number in range(MOST_WORKFLOWS):
            workflow(f"{style}{number}", max_attempts=1, **options.get(style, {}))(order)
