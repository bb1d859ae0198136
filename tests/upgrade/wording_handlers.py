"""Workflows that pass the message of an error to a step, and then wait. They run on every release since 0.4.0."""

from supervisor import Job, NewJob, handler
from supervisor.core.runtime.version import VERSION
from supervisor.errors import BranchCancelled, JobsFailed, MessageRefused

STRICT = {"result_for": 3600} | ({"replay": "strict"} if VERSION.startswith(("0.4.", "0.5.")) else {})


def echo(text: str) -> str:
    return text


def refuse() -> None:
    raise MessageRefused(7, "full", 1000)


async def timed_out(job):
    try:
        async with job.timeout(0.05):
            await job.wait_for("never")
    except TimeoutError as error:
        return str(error)


async def cancelled(job):
    branch = job.spawn("clerk", job.wait_for, "never")
    branch.cancel()
    try:
        await branch
    except BranchCancelled as error:
        return str(error)


async def child_gone(job):
    try:
        await job.gather("children", [NewJob("wording.deleted", queue="nobody")])
    except JobsFailed as error:
        return str(error)


async def step_failed(job):
    try:
        await job.step("send", refuse)
    except MessageRefused as error:
        return str(error)


CAUSES = {one.__name__: one for one in (timed_out, cancelled, child_gone, step_failed)}


@handler("wording.child", **STRICT)
async def child(text: str) -> None:
    pass


@handler("wording.strict", **STRICT)
async def strict(job: Job, cause: str) -> bool:
    """Returns whether the last replay saw the same message as the first run."""
    text = await CAUSES[cause](job)
    first = await job.step("whole", echo, text)
    await job.step("part", echo, text.upper()[-70:])
    await job.gather("tell", [child.new_job(text)])
    await job.wait_for("upgraded")
    await job.step("whole", echo, text)
    await job.sleep("replay", 0.3)
    return first == text


@handler("wording.inferred")
async def inferred(job: Job, cause: str) -> None:
    """The old releases begin this with inferred replay."""
    text = await CAUSES[cause](job)

    async def tell(whom):
        await job.step("tell", echo, f"{whom}: {text}")

    await job.wait_all([job.spawn("tell", tell, whom) for whom in ("ann", "bob")])
    await job.wait_for("upgraded")
