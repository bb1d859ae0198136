"""Runs blocks of Python, one after the other in one namespace, and then one job of each handler that they declare.

    python -m tests.support.block_runner FILE...

The blocks find `conn`, a connection to SUPERVISOR_DATABASE_URL that commits each statement. They may use `await`.
"""

import ast
import asyncio
import dataclasses
import inspect
import os
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any, get_args, get_origin, get_type_hints

import psycopg

from supervisor import Batch, Handler
from supervisor.core.model.handler import registry
from supervisor.testing import drain


def sample(kind: Any) -> Any:
    """A value of this type, as JSON has it."""
    if get_origin(kind) is list:
        return [sample(get_args(kind)[0])]
    return {int: 7, str: "seven"}[kind]


def payload(declared: Handler[...]) -> dict[str, Any]:
    """Arguments for a job of this handler."""
    hints = {name: kind for name, kind in get_type_hints(declared.fn).items() if name not in ("return", "job")}
    for kind in hints.values():
        if get_origin(kind) is Batch:
            hints = {field.name: field.type for field in dataclasses.fields(get_args(kind)[0])}
    return {name: sample(kind) for name, kind in hints.items()}


def main(files: list[str]) -> None:
    url = os.environ["SUPERVISOR_DATABASE_URL"]
    with psycopg.connect(url, autocommit=True) as conn, asyncio.Runner() as runner:
        names: dict[str, Any] = {"__name__": "page", "conn": conn, "url": url}
        for file in files:
            code = compile(Path(file).read_text(), file, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            if inspect.iscoroutine(waiting := eval(code, names)):
                runner.run(waiting)
    with psycopg.connect(url) as conn:
        for declared in set(registry().values()):
            conn.execute("delete from supervisor.job")
            declared.at().enqueue_many(conn, [payload(declared)])
            ends = [(ran.status, ran.error) for ran in drain(conn, ahead=timedelta(minutes=5))]
            assert ends[-1] == ("done", None), (declared.kind, ends)
        conn.rollback()


if __name__ == "__main__":
    main(sys.argv[1:])
