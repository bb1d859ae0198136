"""Handlers with large payloads, long runs and programs."""

import asyncio
import os
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from supervisor import Job, handler
from supervisor.core.runtime.platform.this_process import resident_bytes


@handler("b.sized", result_for=600)
async def sized(text: str = "") -> tuple[int, int]:
    return len(text), resident_bytes()


@handler("b.long")
async def long() -> None:
    await asyncio.sleep(600)


@handler("b.long_plain")
def long_plain() -> None:
    time.sleep(600)


def program(path):
    return ["sh", "-c", 'touch "$0"; exec sleep 600', path]


def stay(path):
    Path(path).touch()
    time.sleep(600)


def in_pool(path):
    with ProcessPoolExecutor(1) as pool:
        pool.submit(stay, path).result()


@handler("b.unchecked")
def unchecked(path: str) -> None:
    subprocess.run(program(path))


@handler("b.own_code")
def own_code(path: str) -> None:
    subprocess.run(["sh", "-c", 'trap "exit 255" TERM; sleep 600 & touch "$0"; wait', path], check=True)


@handler("b.pool")
def pool(path: str) -> None:
    in_pool(path)


@handler("b.awaited")
async def awaited(path: str) -> None:
    if await (await asyncio.create_subprocess_exec(*program(path))).wait():
        raise RuntimeError("the program failed")


@handler("b.step")
async def step(job: Job, path: str) -> None:
    try:
        await job.step("convert", in_pool, path)
    except Exception:
        await job.step("refund", int)


@handler("b.plain_step")
def plain_step(job: Job, path: str) -> None:
    try:
        job.step("convert", in_pool, path)
    except Exception:
        job.step("refund", int)


@handler("b.fails")
def fails(path: str, with_program: bool) -> None:
    if with_program:
        subprocess.run(["true"])
    Path(path).touch()
    while os.path.exists(path):
        time.sleep(0.02)
    raise RuntimeError("its own fault")
