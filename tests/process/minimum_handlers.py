"""A model that is kept warm in MINIMUM processes. The file `fault` in the folder MODEL says how its load goes wrong."""

import os
import signal
import time
from pathlib import Path

from supervisor import handler, on_worker_start

FOLDER = Path(os.environ["MODEL"])
MINIMUM = int(os.environ.get("MINIMUM", "1"))


def fault() -> str:
    return (FOLDER / "fault").read_text()


@on_worker_start
def port() -> None:
    if fault() == "port":
        (FOLDER / "port").touch(exist_ok=False)


@on_worker_start(lazy=True, timeout=float(os.environ.get("MODEL_TIMEOUT_S", "120")))
def model() -> str:
    with (FOLDER / "loads").open("a") as file:
        file.write(f"{os.getpid()}\n")
    while fault() == "hang":
        time.sleep(0.02)
    if fault() == "raise":
        raise ConnectionError("no weights at https://models:hunter2@example.com/")
    if fault() == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    return "weights"


@handler(
    "m.embed",
    queue="models",
    isolated="reuse",
    min_processes=MINIMUM,
    max_processes=max(1, MINIMUM),
    max_memory_mb=int(os.environ.get("MODEL_RUN_MB", "50")),
    max_attempts=1,
)
def embed(weights: str = model.provided) -> None:
    assert weights == "weights"


@handler("m.parse", isolated="reuse")
def parse() -> None: ...


@handler("m.large", isolated=True, max_memory_mb=2000)
def large() -> None: ...


@handler("m.plain")
def plain() -> None: ...
