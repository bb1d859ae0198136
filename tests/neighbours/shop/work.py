"""Small pieces of work. Each calls its functions through *step*, and returns its effects. Run this for plain Python."""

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


def threads(step):
    found = []

    class Own(threading.Thread):
        def run(self):
            found.append(step("own", seen, self.name))

    def add(first, second):
        found.append(step(f"add {first}", seen, first + second))

    given = threading.Thread(target=add, args=[1], kwargs={"second": 2})
    for thread in (given, Own(name="own"), threading.Timer(0, add, [3, 4])):
        thread.start()
        thread.join()
    return found


def pools(step):
    with ThreadPoolExecutor(2) as pool:
        failed = pool.submit(int, "x", base=10)
        return [*pool.map(lambda n: step(f"item {n}", seen, n), range(3)), repr(failed.exception())]


def programs(step):
    said = step("echo", lambda: subprocess.check_output(["cat"], input="hello", text=True))
    return [said, step("exit", os.system, "exit 3"), subprocess.call(["false"])]


def logs(step):
    lines.clear()
    loaded().log("outside")
    step("log", lambda: loaded().log("inside"))
    return lines


async def tasks(step):
    order = []

    async def one(n):
        order.append(n)
        return await step(f"task {n}", seen_later, n)

    async with asyncio.TaskGroup() as group:
        first = group.create_task(one(1), name="first")
        order.append("created")
    never = asyncio.create_task(asyncio.Event().wait())
    ends = await asyncio.gather(one(2), asyncio.wait_for(never, 0.01), return_exceptions=True)
    return [order, first.get_name(), first.result(), repr(ends), never.cancelled()]


async def beside_the_loop(step):
    async def echo():
        child = await asyncio.create_subprocess_exec("echo", "hello", stdout=subprocess.PIPE)
        return (await child.communicate())[0].decode()

    in_pool = await asyncio.get_running_loop().run_in_executor(None, abs, -1)
    return [in_pool, await loaded().to_thread(seen), await step("echo", echo)]


PLAIN = {one.__name__: one for one in (threads, pools, programs, logs)}
ASYNC = {one.__name__: one for one in (tasks, beside_the_loop)}


def call(_name, function, *arguments):
    return function(*arguments)


def do(piece, form, step=call):
    with loaded().around():
        Path(os.environ["EFFECTS"], f"{piece}.{form}").write_text(json.dumps(PLAIN[piece](step)))


async def do_async(piece, form, step=call):
    if os.environ["LOADED"] == "import":
        loaded().on_loop()
    with loaded().around():
        Path(os.environ["EFFECTS"], f"{piece}.{form}").write_text(json.dumps(await ASYNC[piece](step)))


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
