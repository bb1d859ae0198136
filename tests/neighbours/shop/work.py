"""Small pieces of work. Each calls its functions through *job*, and returns its effects. Run this for plain Python."""

import asyncio
import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shop.neighbour import lines, loaded


def seen(value=None):
    return [value, loaded().sees()]


async def seen_later(value):
    await asyncio.sleep(0)
    return seen(value)


def threads(job):
    return job.step("threads", in_threads)


def in_threads():
    found = []

    class Own(threading.Thread):
        def run(self):
            found.append(seen(self.name))

    def add(first, second):
        found.append(seen(first + second))

    given = threading.Thread(target=add, args=[1], kwargs={"second": 2})
    for thread in (given, Own(name="own"), threading.Timer(0, add, [3, 4])):
        thread.start()
        thread.join()
    return found


def pools(job):
    return job.step("pool", in_pool)


def in_pool():
    with ThreadPoolExecutor(2) as pool:
        failed = pool.submit(int, "x", base=10)
        return [*pool.map(seen, range(3)), repr(failed.exception())]


def branches(job):
    return job.wait_all([job.spawn("one", lambda n: job.step("see", seen, n), n) for n in range(3)])


def programs(job):
    said = job.step("echo", lambda: subprocess.check_output(["cat"], input="hello", text=True))
    return [said, job.step("exit", os.system, "exit 3"), subprocess.call(["false"])]


def logs(job):
    lines.clear()
    loaded().log("outside")
    job.step("log", lambda: loaded().log("inside"))
    return lines


async def async_branches(job):
    async def one(n):
        return await job.step("see", seen_later, n)

    return await job.wait_all([job.spawn("one", one, n) for n in range(3)])


async def tasks(job):
    return await job.step("tasks", in_tasks)


async def in_tasks():
    order = []

    async def one(n):
        order.append(n)
        return await seen_later(n)

    async with asyncio.TaskGroup() as group:
        first = group.create_task(one(1), name="first")
        order.append("created")
    never = asyncio.create_task(asyncio.Event().wait())
    ends = await asyncio.gather(one(2), asyncio.wait_for(never, 0.01), return_exceptions=True)
    return [order, first.get_name(), first.result(), repr(ends), never.cancelled()]


async def beside_the_loop(job):
    async def echo():
        child = await asyncio.create_subprocess_exec("echo", "hello", stdout=subprocess.PIPE)
        return (await child.communicate())[0].decode()

    in_pool = await asyncio.get_running_loop().run_in_executor(None, abs, -1)
    return [in_pool, await loaded().to_thread(seen), await job.step("echo", echo)]


PLAIN = {one.__name__: one for one in (threads, pools, branches, programs, logs)}
ASYNC = {one.__name__: one for one in (tasks, async_branches, beside_the_loop)}


class NoJob:
    """Does in plain Python what a job does with steps and branches."""

    def step(self, _name, function, *arguments):
        return function(*arguments)

    spawn = step

    def wait_all(self, branches):
        return asyncio.gather(*branches) if asyncio.iscoroutine(branches[0]) else branches


NO_JOB = NoJob()


def do(piece, form, job=NO_JOB):
    with loaded().around():
        Path(os.environ["EFFECTS"], f"{piece}.{form}").write_text(json.dumps(PLAIN[piece](job)))


async def do_async(piece, form, job=NO_JOB):
    if os.environ["LOADED"] == "import":
        loaded().on_loop()
    with loaded().around():
        Path(os.environ["EFFECTS"], f"{piece}.{form}").write_text(json.dumps(await ASYNC[piece](job)))


async def main():
    loaded().on_loop()
    for piece in PLAIN:
        await asyncio.to_thread(do, piece, "python")
    for piece in ASYNC:
        await asyncio.create_task(do_async(piece, "python"))


if __name__ == "__main__":
    import uvloop

    loaded()
    uvloop.run(main())
