"""`supervisor outbox status`, `list`, `replay` and `drop`: print the events of the outbox, and change parked ones."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from supervisor.cli.database_options import DatabaseOptions, with_database_options
from supervisor.cli.options import DryRun, Json, Plan, Yes
from supervisor.runtime import exit_codes

if TYPE_CHECKING:
    from collections.abc import Callable

    from supervisor.model.connections import SyncConn

Topic = Annotated[str | None, typer.Option("--topic", help="Only events of this topic.", show_default=False)]
Ids = Annotated[list[int] | None, typer.Argument(metavar="[ID]...", help="Ids of parked events.", show_default=False)]
All = Annotated[bool, typer.Option("--all", help="Select all parked events, or all in --topic.")]
_BATCH = 500


@with_database_options
def status(db: DatabaseOptions, as_json: Json = False) -> None:
    """Show the number of pending and parked events, and the state of the relays or of Debezium."""
    from supervisor.cli import debezium, output
    from supervisor.db.queries.operator import refusals
    from supervisor.outbox.queries import debezium as debezium_sql
    from supervisor.outbox.queries import operator as outbox_sql

    with db.connect() as conn, refusals(db.schema):
        state, relays = outbox_sql.state(conn, db.schema), outbox_sql.relays(conn, db.schema)
        connector = debezium_sql.state(conn, db.schema)
    if as_json:
        output.print_json({**state._asdict(), "relays": relays, **debezium.document(connector)})
        return
    out = output.console()
    if connector:
        out.print(output.cell(debezium.summary(connector)), soft_wrap=True)
    lag = f", the oldest for {output.length(state.oldest_s)}" if state.pending else ""
    out.print(
        f"{output.count(state.pending)} pending{lag}; {output.count(state.retrying)} of them rejected at least once"
    )
    style = "bold red" if state.parked else ""
    out.print(
        f"{output.count(state.parked)} parked; {output.count(state.inbox_parked)} parked by consumers", style=style
    )
    if state.unled and not (connector and connector.used):
        out.print(
            f"{state.unled} of the outbox's 64 partitions have no relay",
            style="bold red" if state.pending else "yellow",
        )
    columns = ("relay", "host", "pid", "broker", "partitions", "published", "parked", "broker error")
    shown = output.table("Relays", columns, right=("pid", "partitions", "published", "parked"), fold=("broker error",))
    for relay in relays:
        names = ("name", "host", "pid", "broker", "parts", "published", "parked", "broker_error")
        shown.add_row(*(output.cell(relay[name]) for name in names))
    if relays:
        out.print(shown)


@with_database_options
def list_(
    db: DatabaseOptions,
    sent: Annotated[
        bool, typer.Option("--sent", help="List published events that are still kept, newest first.")
    ] = False,
    pending: Annotated[bool, typer.Option("--pending", help="List events that are not published yet.")] = False,
    topic: Topic = None,
    after: Annotated[int, typer.Option(help="Start after this id.")] = -1,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="Show at most this many events.")] = 50,
    as_json: Json = False,
) -> None:
    """List parked events: events that the broker rejected too many times.

    Use --pending or --sent to list unpublished or published events instead.
    """
    from supervisor.cli import output
    from supervisor.cli.error_report import wrong_use
    from supervisor.db.queries.operator import refusals
    from supervisor.outbox.queries import operator as outbox_sql

    if sent and pending:
        raise wrong_use("--sent", "and --pending cannot be used together")
    place = "sent" if sent else "pending" if pending else "parked"
    with db.connect() as conn, refusals(db.schema):
        found = outbox_sql.events(conn, db.schema, place, topic=topic, after=after, limit=limit)
    if as_json:
        output.print_json({"place": place, "events": found})
        return
    if not found:
        output.console().print(f"no {place} events")
        return
    last = {"parked": "parked_at", "sent": "sent_at", "pending": "retry_at"}[place]
    # Only --json shows the event's own id: in the table it would leave no room for the error.
    columns = ["id", "topic", "key", "created", "attempts", last.replace("_at", ""), "error"]
    shown = output.table(f"{place.capitalize()} events", columns, right=("id", "attempts"), fold=("error",))
    for event in found:
        shown.add_row(
            output.cell(event["id"]),
            output.cell(event["topic"]),
            output.cell(event["key"]),
            output.cell(output.ago(event["created_at"])),
            output.cell(event["attempts"]),
            output.cell(output.ago(event[last])),
            output.cell(output.first_line(event.get("last_error"))),
        )
    output.console().print(shown)


@with_database_options
def replay(
    db: DatabaseOptions,
    ids: Ids = None,
    every: All = False,
    topic: Topic = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    plan: Plan = None,
    as_json: Json = False,
) -> None:
    """Return parked events to the outbox, in their original order.

    Later events with the same keys are published after them.
    """
    _change(db, "replay", "requeued", ids, every, topic, yes, dry_run, plan, as_json)


@with_database_options
def drop(
    db: DatabaseOptions,
    ids: Ids = None,
    every: All = False,
    topic: Topic = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    plan: Plan = None,
    as_json: Json = False,
) -> None:
    """Delete parked events, so that they are never published.

    This unblocks later events with the same keys.
    """
    _change(db, "drop", "dropped", ids, every, topic, yes, dry_run, plan, as_json)


def _change(
    db: DatabaseOptions,
    word: str,
    done: str,
    ids: list[int] | None,
    every: bool,
    topic: str | None,
    yes: bool,
    dry_run: bool,
    plan_file: str | None,
    as_json: bool,
) -> None:
    from supervisor.cli import output, plan
    from supervisor.cli.error_report import say, wrong_use
    from supervisor.db.queries.operator import refusals
    from supervisor.outbox.queries import operator as outbox_sql

    if every == bool(ids) or (topic is not None and not every):
        raise wrong_use("[ID]...", "or --all is required, but not both; --topic needs --all")
    act: Callable[[SyncConn, str, list[int]], list[int]] = outbox_sql.replay if word == "replay" else outbox_sql.drop
    db.load()
    planned = None if plan_file is None or dry_run else plan.read(plan_file)

    def allowed(some: list[int]) -> list[int]:
        return [event_id for event_id in some if planned is None or event_id in planned]

    touched: list[int] = []
    missing: list[int] = []
    with db.connect(dry_run=dry_run) as conn, refusals(db.schema):
        if ids:
            touched = act(conn, db.schema, allowed(ids))
            missing = sorted(set(ids) - set(touched))
        else:
            if not yes and not dry_run:
                which = "all parked events" if topic is None else f"all parked events of topic {topic!r}"
                typer.confirm(f"{word} {which}?", abort=True, err=True)
            after = -1
            while batch := _ids(outbox_sql.events(conn, db.schema, "parked", topic=topic, after=after, limit=_BATCH)):
                touched += act(conn, db.schema, allowed(batch))
                after = batch[-1]
    if plan_file is not None and dry_run:
        plan.write(plan_file, touched)
    if as_json:
        output.print_json({"put_back" if word == "replay" else "dropped": len(touched), "missing": missing})
    else:
        output.console().print(f"{output.count(len(touched))} {done}", style="green" if touched else "yellow")
        if missing:
            say(f"not parked: {', '.join(map(str, missing[:10]))}{' and more' if len(missing) > 10 else ''}")
    if missing:
        raise typer.Exit(exit_codes.FAILED)


def _ids(found: list[dict[str, Any]]) -> list[int]:
    return [event["id"] for event in found]
