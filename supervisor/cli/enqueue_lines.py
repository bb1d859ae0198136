"""`supervisor enqueue KIND --lines FILE`: adds a job for each line of a file in the format JSON Lines.

Always true: all jobs are added or none. An error about a job names its line.

Elsewhere: the options (enqueue.py).
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from supervisor.cli import output
from supervisor.cli.error_report import CommandFailed, say, wrong_use
from supervisor.errors import InvalidJob
from supervisor.model.keys import unfilled
from supervisor.model.new_job import NewJob
from supervisor.model.payload import NOT_AN_OBJECT, json_text, syntax_problem

if TYPE_CHECKING:
    from supervisor.model.job_options import Enqueued


def read_jobs(path: str, kind: str, options: Mapping[str, Any]) -> dict[int, NewJob]:
    """The job of each line that is not empty, by the number of the line. The *path* - is the standard input."""
    try:
        text = json_text(sys.stdin.buffer.read() if path == "-" else Path(path).read_bytes())
    except OSError as error:
        raise wrong_use("--lines", f"{path} cannot be read: {error.strerror}") from None
    except InvalidJob as error:
        raise wrong_use("--lines", f"{error.reason}. No job was enqueued") from None
    jobs = {}
    for number, line in enumerate(re.split(r"\r*\n|\r", text), 1):  # splitlines would also split inside of strings
        if line.removeprefix("\ufeff").strip():
            try:
                jobs[number] = NewJob(kind, line, **options)
            except InvalidJob as error:
                raise _refusal(number, error.field, _format_problem(line) or error.reason) from None
    return jobs


def check_keys(jobs: Mapping[int, NewJob], declared: Mapping[str, Any]) -> None:
    """Check that each payload can fill the keys. The database checks that too, but it does not know the lines.

    A key keeps braces that name no argument, so the jobs of such lines share it. That gets a warning.
    """
    lacking: dict[tuple[str, str], list[int]] = {}
    for number, job in jobs.items():
        try:
            job.filled(declared)
        except InvalidJob as error:
            raise _refusal(number, error.field, error.reason) from None
        for found in set(unfilled(job.keys, job.payload_json, declared.get("arguments", {}))):
            lacking.setdefault(found, []).append(number)
    for (option, name), (first, *others) in lacking.items():
        more = f" (and {output.count(len(others))} more)" if others else ""
        effect = "count as duplicates of each other" if option == "unique_key" else "share that key"
        say(f"line {first}{more}: {name!r} is missing, so {option} keeps the text {{{name}}}. These jobs {effect}")


def _format_problem(line: str) -> str | None:
    """Why *line* is not a JSON object, and what to do. None if its format is not the problem."""
    try:
        if isinstance(json.loads(line.removeprefix("\ufeff"), parse_int=str), dict):  # `int` rejects long numbers
            return None
        reason = NOT_AN_OBJECT
    except json.JSONDecodeError as error:
        reason = syntax_problem(error, f"column {error.colno}")
    except RecursionError:
        return None
    return f"{reason}. Write one JSON object on each line"


def _refusal(number: int, field: str, reason: str) -> CommandFailed:
    return wrong_use(f"line {number}:", f"{field}: {reason}. No job was enqueued")


def print_result(kind: str, added: Mapping[int, Enqueued], *, as_json: bool) -> None:
    """Print what has become of the job of each line."""
    created = sum(one.created for one in added.values())
    if as_json:
        jobs = [{"line": number, "id": one.id, "created": one.created} for number, one in added.items()]
        output.print_json({"kind": kind, "created": created, "jobs": jobs})
        return
    text = "1 job enqueued" if created == 1 else f"{output.count(created)} jobs enqueued"
    if taken := [number for number, one in added.items() if not one.created]:
        text += (
            f"; {output.count(len(taken))} skipped, because another job holds the unique key (first on line {taken[0]})"
        )
    output.console().print(text, style="green" if created and not taken else "yellow", soft_wrap=True)
