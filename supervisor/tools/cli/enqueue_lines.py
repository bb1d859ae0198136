"""`supervisor enqueue KIND --lines FILE`: adds a job for each line of a file in the format JSON Lines.

    read and validate the lines --> connect --> fill in their keys --> one transaction, with a statement for each part

Always true: all jobs are added or none, and a failure says which. An error about a job names its line. Only the unique
keys and a few numbers per line are in memory for the whole file.

Elsewhere: the options (enqueue.py); reading (payload_file.py); the order of the parts (core/client/bulk_parts.py).
"""

import re
import sys
from array import array
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.client import bulk_parts, conflicts
from supervisor.core.client.enqueueing import enqueue_part_operation
from supervisor.core.db.queries import enqueue as enqueue_sql
from supervisor.core.db.queries.kinds import options_and_served_kinds
from supervisor.core.db.queries.operator import StatementRefused, translate_database_errors
from supervisor.core.model.keys import fill_keys, key_templates, unmatched_placeholders
from supervisor.core.model.new_job import NewJob, SimilarJobs
from supervisor.errors import DatabaseUnavailable, InvalidJob, UniqueConflict
from supervisor.tools.cli import output
from supervisor.tools.cli.error_report import CommandFailed, exit_code, format_error_line, print_notice
from supervisor.tools.cli.payload_file import PayloadFile, bad_line, read_payloads
from supervisor.tools.cli.task_payloads import (
    as_call,
    as_task_job,
    named_arguments,
    needs_conversion,
    warn_of_unknown_arguments,
)
lazy from supervisor.core.model.connections import SyncConn
lazy from supervisor.tools.cli.database_options import DatabaseOptions

_NOTHING_ENQUEUED: Final = "No job was enqueued"
_TIMED_OUT: Final = (
    "the statement timed out (57014): the database is overloaded, or an open transaction holds a lock or one of the "
    "unique keys. Try again, or raise SUPERVISOR_STATEMENT_TIMEOUT_S"
)


def enqueue_file(
    db: DatabaseOptions, path: str, prototype: NewJob, on_conflict: str | None, *, as_json: bool
) -> Collection[str]:
    """Enqueue a job like *prototype* for each line, and print the result. Return the kinds that supervisors run."""
    outcome = _NOTHING_ENQUEUED
    try:
        with (
            _progress(is_interactive=path == "-" and sys.stdin.isatty()) as stage,
            read_payloads(path, stage("reading", None)) as payloads,
            db.connect() as conn,
        ):
            options, served_kinds = options_and_served_kinds(conn, db.schema, prototype.kind)
            texts = (payloads[position] for position in range(len(payloads)))
            is_task = needs_conversion(conn, db.schema, prototype.kind, texts)
            jobs = _Jobs(prototype, payloads, options, conflicts.conflict_mode(on_conflict), is_task=is_task)
            jobs.fill_keys(stage("checking keys", len(payloads)))
            texts = (payloads[position] for position in range(len(payloads)))
            warn_of_unknown_arguments(conn, db.schema, prototype.kind, texts, by_name=is_task)
            with conn.transaction():
                jobs.send(conn, db.schema, stage("enqueueing", len(payloads)))
                outcome = "Either all jobs were enqueued or none: check before you repeat the command"
            outcome = "The jobs were enqueued"
        jobs.print_result(as_json=as_json)
    except KeyboardInterrupt:
        print_notice(f"interrupted. {outcome}")
        raise
    return served_kinds


@contextmanager
def _progress(*, is_interactive: bool) -> Iterator[Callable[[str, int | None], Callable[[int], None]]]:
    """Show a bar on a terminal. The result begins a stage, and returns the function that reports how far it is."""
    console = output.console(stderr=True)
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    if is_interactive or not console.is_terminal:
        yield lambda _name, _total: lambda _done: None
        return
    with Progress(*columns, console=console, transient=True) as progress:
        bar = progress.add_task("", total=None)

        def stage(name: str, total: int | None) -> Callable[[int], None]:
            progress.reset(bar, description=name, total=total)
            return lambda done: progress.update(bar, completed=done)

        yield stage


class _Jobs:
    """The jobs of a file, and what has become of each. *options* are those that their handler declares."""

    def __init__(
        self, prototype: NewJob, payloads: PayloadFile, options: Mapping[str, Any], mode: str, *, is_task: bool
    ) -> None:
        self._is_task = is_task
        self._prototype = prototype
        self._payloads = payloads
        self._options = {
            **options,
            **prototype.keys,
            "tags": (*options.get("tags", ()), *prototype.more.get("tags", ())),
        }
        self._mode = mode
        self._keys: list[str] = [self._options.get("unique_key") or ""] * len(payloads)
        self._ids = array("q", [0]) * len(payloads)
        self._created = bytearray(len(payloads))

    def fill_keys(self, progress: Callable[[int], None]) -> None:
        """Check that each payload can fill the keys. The database checks that too, but it does not know the lines.

        A key keeps braces that name no argument, so the jobs of such lines share it. That gets a warning.
        """
        templates = key_templates(self._options)
        arguments = declared_arguments = self._options.get("arguments", {})
        explicit_templates = key_templates(self._prototype.keys)
        missing_counts: Counter[tuple[str, str]] = Counter()
        first_lines: dict[tuple[str, str], int] = {}
        for position, line_number in enumerate(self._payloads.lines if templates else ()):
            payload = self._payloads[position]
            try:
                if self._is_task:
                    arguments, payload = {**named_arguments(payload), **declared_arguments}, as_call(payload)
                keys = fill_keys(templates, payload, arguments)
            except InvalidJob as error:
                raise bad_line(line_number, error.field, error.reason) from None
            if "unique_key" in keys:
                self._keys[position] = keys["unique_key"]
            if any("{" in keys[option] for option in explicit_templates):
                for placeholder in set(unmatched_placeholders(explicit_templates, payload, arguments)):
                    first_lines.setdefault(placeholder, line_number)
                    missing_counts[placeholder] += 1
            if not position % 1000:
                progress(position)
        for (option, name), count in missing_counts.items():
            suffix = f" (and {output.count(count - 1)} more)" if count > 1 else ""
            effect = "count as duplicates of each other" if option == "unique_key" else "share that key"
            location = f"line {first_lines[option, name]}{suffix}"
            print_notice(f"{location}: {name!r} is missing, so {option} keeps the text {{{name}}}. These jobs {effect}")

    def send(self, conn: SyncConn, schema: str, progress: Callable[[int], None]) -> None:
        """Insert the jobs in the open transaction of *conn*, which must roll back if this raises."""
        adapter = PsycopgAdapter(conn)
        option_bytes = bulk_parts.option_bytes(self._prototype)
        sent = 0
        sizes = array("q", (option_bytes + self._payloads.size(position) for position in range(len(self._payloads))))
        replaces = self._mode == conflicts.REPLACE
        relinks = replaces and "after" in self._prototype.more
        with self._translate_errors(schema, ()):
            plan = adapter.run(bulk_parts.plan(schema, self._keys, relinks=relinks))
        for positions, reserved in plan.parts(sizes, enqueue_sql.MAX_PART_BYTES, replaces=replaces):
            with self._translate_errors(schema, positions):
                results = adapter.run(
                    enqueue_part_operation(adapter, schema, self._jobs_at(positions), self._mode, reserved)
                )
            for position, result in zip(positions, results, strict=True):
                self._ids[position], self._created[position] = result
            sent += len(positions)
            progress(sent)
        if self._mode == conflicts.RAISE and 0 in self._created:
            raise self._conflict_error()
        if plan.reservation is not None and self._options.get("fair_key"):
            with self._translate_errors(schema, ()):
                adapter.run(enqueue_sql.reorder_fair_key_jobs(schema, plan.reservation, without_timeout=True))

    def _jobs_at(self, positions: Sequence[int]) -> Sequence[NewJob]:
        """The jobs at *positions*. Filled keys save the database much work, but it would fill their braces again."""
        payloads = [self._payloads[position] for position in positions]
        if self._is_task:
            arguments = self._options.get("arguments", {})
            return [as_task_job(self._prototype.with_payload(payload), arguments) for payload in payloads]
        keys = [self._keys[position] for position in positions]
        if self._prototype.unique_key is None or any("{" in key for key in keys):
            return SimilarJobs(self._prototype, payloads)
        return SimilarJobs(self._prototype.with_keys({"unique_key": keys[0]}), payloads, {"unique_key": keys})

    @contextmanager
    def _translate_errors(self, schema: str, positions: Sequence[int]) -> Iterator[None]:
        """Describe an error that occurs before the commit, while the jobs at *positions* are sent."""
        try:
            with translate_database_errors(schema):
                yield
        except InvalidJob as error:  # the options are the same for all lines
            raise InvalidJob(error.field.removeprefix("jobs[0]."), f"{error.reason}. {_NOTHING_ENQUEUED}") from None
        except UniqueConflict as error:
            lines = (self._payloads.lines[at] for at in positions if self._keys[at] == error.unique_key)
            place = next((f"line {line}: " for line in lines), "")
            raise CommandFailed(f"{place}{error}", exit_code(error)) from None
        except DatabaseUnavailable as error:
            raise CommandFailed(f"{error}. {_NOTHING_ENQUEUED}", exit_code(error)) from None
        except StatementRefused as error:
            text = format_error_line(error)
            if error.sqlstate == "57014":
                text = _TIMED_OUT
            elif match := re.fullmatch(r"job (\d+): (.*)", error.reason):
                text = f"line {self._payloads.lines[positions[int(match[1]) - 1]]}: {match[2]}"
            raise CommandFailed(f"{text}. {_NOTHING_ENQUEUED}") from None

    def _conflict_error(self) -> CommandFailed:
        position = self._created.index(0)
        other_conflicts = self._created.count(0) - 1
        lines = self._payloads.lines
        holder = self._ids.index(self._ids[position])
        problem = f"is also on line {lines[holder]}" if holder < position else f"is held by job {self._ids[position]}"
        suffix = f"; other lines with a conflict: {output.count(other_conflicts)}" if other_conflicts else ""
        return CommandFailed(
            f"line {lines[position]}: unique key {self._keys[position]!r} {problem}{suffix}. {_NOTHING_ENQUEUED}"
        )

    def print_result(self, *, as_json: bool) -> None:
        """Print what has become of the job of each line."""
        lines = self._payloads.lines
        created = self._created.count(1)
        skipped = self._created.count(0)
        if as_json:
            rows = zip(lines, self._ids, self._created, strict=True)
            jobs = (
                {"line": line_number, "id": job_id, "created": bool(is_new)} for line_number, job_id, is_new in rows
            )
            output.print_json_with_list({"kind": self._prototype.kind, "created": created}, "jobs", jobs)
            return
        text = "1 job enqueued" if created == 1 else f"{output.count(created)} jobs enqueued"
        if skipped:
            outcome = "skipped, because another job holds the unique key"
            if self._mode == conflicts.REPLACE:
                outcome = "replaced the job that holds the unique key, unless that job had finished"
            text += f"; {output.count(skipped)} {outcome} (first on line {lines[self._created.index(0)]})"
        output.console().print(text, style="green" if created and not skipped else "yellow", soft_wrap=True)
