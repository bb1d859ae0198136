"""The workflows of bench/peers/flows.py as handlers, and the application that drives them."""

from bench.peers.flows import ANSWERS, MEMBERS, MESSAGES
from bench.tools.ground import Conn, row
from supervisor import Job, handler, send, signal, signal_many, workflow


async def work(n: int) -> int:
    """Do nothing."""
    return n


@workflow("bench.order")
async def order(job: Job, n: int) -> None:
    """Two steps, an approval, two steps."""
    await job.step("reserve", work, n)
    await job.step("charge", work, n)
    await job.wait_for(f"approval:{n}")
    await job.step("ship", work, n)
    await job.step("mail", work, n)


@handler("bench.member")
async def member(n: int) -> int:
    """Return the argument."""
    return n


@workflow("bench.fan-out")
async def fan_out(job: Job, n: int) -> None:
    """Start jobs, and wait for what they return."""
    if await job.gather("all", [member.new_job(number) for number in range(MEMBERS)]) != list(range(MEMBERS)):
        raise RuntimeError("the members have returned other values")


@workflow("bench.conversation")
async def conversation(job: Job, n: int) -> None:
    """Answer each message in a step."""
    for _ in range(MESSAGES):
        await job.step("answer", work, await job.receive("conversation"))


@workflow("bench.answers")
async def answers(job: Job, n: int) -> None:
    """A branch for each of *n* items, which waits for its own answer."""

    async def item(number: int) -> int:
        await job.step("load", work, number)
        await job.wait_for(f"answer:{number}")
        return await job.step("store", work, number)

    if await job.wait_all([job.spawn("item", item, number, item=number) for number in range(n)]) != list(range(n)):
        raise RuntimeError("the items have returned other values")


class OwnDriver:
    """Drives them over *conn*, which commits each statement."""

    def __init__(self, conn: Conn) -> None:
        self._conn = conn
        self._ids: list[int] = []

    def start(self, flow: str, count: int) -> None:
        """Add the jobs."""
        if flow == ANSWERS:
            answers.enqueue(self._conn, count)
            return
        [chosen] = [one for one in (order, fan_out, conversation) if one.kind == f"bench.{flow}"]
        self._ids = [job.id for job in chosen.enqueue_many(self._conn, [{"n": n} for n in range(count)])]

    def tell(self, flow: str, number: int) -> None:
        """Send one signal or message."""
        if flow == "order":
            signal(self._conn, f"approval:{number}", 1)
        elif flow == ANSWERS:
            signal(self._conn, f"answer:{number}", 1)
        else:
            send(self._conn, self._ids[number], flow, 1)

    def tell_all(self, flow: str) -> None:
        """Send a signal or a message for each."""
        if flow == "order":
            signal_many(self._conn, {f"approval:{n}": 1 for n in range(len(self._ids))})
        else:
            self._conn.execute("select supervisor.send(id, %s, '1') from unnest(%s::bigint[]) id", [flow, self._ids])

    def steps(self) -> int:
        """How many steps are stored."""
        return int(row(self._conn, "select count(*) from supervisor.step where kind = 'step' and state = 'done'")[0])

    def are_over(self) -> bool:
        """Whether the queue is empty."""
        return bool(row(self._conn, "select not exists (select from supervisor.job)")[0])

    def succeeded(self) -> int:
        """How many jobs are done."""
        return int(row(self._conn, "select count(*) from supervisor.history")[0])
