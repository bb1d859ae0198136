"""`supervisor outbox status`, `list`, `replay` and `drop`: print the events of the outbox, and change parked ones."""

from collections.abc import Callable
from typing import Annotated, Any

import typer

from supervisor.core.model.connections import SyncConn
from supervisor.core.runtime import exit_codes
from supervisor.core.runtime.formatting import count_with_noun, first_few
from supervisor.outbox.queries import debezium as debezium_sql
from supervisor.outbox.queries import operator as outbox_sql
from supervisor.tools.cli import debezium, output, plan
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.error_report import print_notice, usage_error
from supervisor.tools.cli.options import DryRun, Json, Plan, Yes, check_ids

Topic = Annotated[str | None, typer.Option("--topic", help="Only events of this topic.")]
Ids = Annotated[list[int] | None, typer.Argument(metavar="[ID]...", callback=check_ids, help="Ids of parked events.")]
All = Annotated[bool, typer.Option("--all", help="Select all parked events, or all in --topic.")]
_BATCH_SIZE = 500


@with_database_options
def status(db: DatabaseOptions, as_json: Json = False) -> None:
    """Show the number of pending and parked events, and the state of the relays or of Debezium."""

    with db.connect() as conn:
        state, relays = outbox_sql.state(conn, db.schema), outbox_sql.relays(conn, db.schema)
        connector = debezium_sql.state(conn, db.schema)
    if as_json:
        output.print_json({**state._asdict(), "relays": relays, **debezium.document(connector)})
        return
    out = output.console()
    if connector:
        out.print(output.cell(debezium.summary(connector)), soft_wrap=True)
    lag = f", the oldest for {output.format_duration(state.oldest_s)}" if state.pending else ""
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
    table = output.table("Relays", columns, right=("pid", "partitions", "published", "parked"), fold=("broker error",))
    for relay in relays:
        names = ("name", "host", "pid", "broker", "parts", "published", "parked", "broker_error")
        table.add_row(*(output.cell(relay[name]) for name in names))
    if relays:
        out.print(table)


@with_database_options
def list_(
    db: DatabaseOptions,
    sent: Annotated[
        bool, typer.Option("--sent", help="List published events that are still kept, newest first.")
    ] = False,
    pending: Annotated[bool, typer.Option("--pending", help="List events that are not published yet.")] = False,
    topic: Topic = None,
    after: Annotated[int, typer.Option(help="Start after this id.", callback=check_ids)] = -1,
    limit: Annotated[int, typer.Option(min=1, max=10_000, help="Show at most this many events.")] = 50,
    as_json: Json = False,
) -> None:
    """List parked events: events that the broker rejected too many times.

    Use --pending or --sent to list unpublished or published events instead.
    """

    if sent and pending:
        raise usage_error("--sent", "and --pending cannot be used together")
    place = "sent" if sent else "pending" if pending else "parked"
    with db.connect() as conn:
        events = outbox_sql.events(conn, db.schema, place, topic=topic, after=after, limit=limit)
    if as_json:
        output.print_json({"place": place, "events": events})
        return
    if not events:
        output.console().print(f"no {place} events")
        return
    time_column = {"parked": "parked_at", "sent": "sent_at", "pending": "retry_at"}[place]
    # Only --json shows the event's own id: in the table it would leave no room for the error.
    columns = ["id", "topic", "key", "created", "attempts", time_column.replace("_at", ""), "error"]
    table = output.table(f"{place.capitalize()} events", columns, right=("id", "attempts"), fold=("error",))
    for event in events:
        table.add_row(
            output.cell(event["id"]),
            output.cell(event["topic"]),
            output.cell(event["key"]),
            output.cell(output.ago(event["created_at"])),
            output.cell(event["attempts"]),
            output.cell(output.ago(event[time_column])),
            output.cell(output.first_line(event.get("last_error"))),
        )
    output.console().print(table)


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
    _change_parked_events(db, "replay", "requeued", ids, every, topic, yes, dry_run, plan, as_json)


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
    _change_parked_events(db, "drop", "dropped", ids, every, topic, yes, dry_run, plan, as_json)


def _change_parked_events(
    db: DatabaseOptions,
    verb: str,
    past_tense: str,
    ids: list[int] | None,
    select_all: bool,
    topic: str | None,
    yes: bool,
    dry_run: bool,
    plan_file: str | None,
    as_json: bool,
) -> None:

    if select_all == bool(ids) or (topic is not None and not select_all):
        raise usage_error("[ID]...", "or --all is required, but not both; --topic needs --all")
    action: Callable[[SyncConn, str, list[int]], list[int]] = outbox_sql.replay if verb == "replay" else outbox_sql.drop
    db.load_settings()
    planned_ids = None if plan_file is None or dry_run else plan.read(plan_file)

    def only_planned(event_ids: list[int]) -> list[int]:
        return [event_id for event_id in event_ids if planned_ids is None or event_id in planned_ids]

    changed_ids: list[int] = []
    missing: list[int] = []
    with db.connect(dry_run=dry_run) as conn:
        if ids:
            changed_ids = action(conn, db.schema, only_planned(ids))
            missing = sorted(set(ids) - set(changed_ids))
        else:
            parked_ids: list[int] = []
            after = -1
            while batch := _ids(
                outbox_sql.events(conn, db.schema, "parked", topic=topic, after=after, limit=_BATCH_SIZE)
            ):
                parked_ids += only_planned(batch)
                after = batch[-1]
            if parked_ids and not yes and not dry_run:
                events = count_with_noun(len(parked_ids), "parked event", "parked events")
                scope = "" if topic is None else f" of topic {topic!r}"
                typer.confirm(f"{verb} {events}{scope} (ids {first_few(parked_ids)})?", abort=True, err=True)
            for offset in range(0, len(parked_ids), _BATCH_SIZE):
                changed_ids += action(conn, db.schema, parked_ids[offset : offset + _BATCH_SIZE])
    if plan_file is not None and dry_run:
        plan.write(plan_file, changed_ids)
    if as_json:
        output.print_json({"put_back" if verb == "replay" else "dropped": len(changed_ids), "missing": missing})
    else:
        output.console().print(
            f"{output.count(len(changed_ids))} {past_tense}", style="green" if changed_ids else "yellow"
        )
        if missing:
            print_notice(f"not parked: {', '.join(map(str, missing[:10]))}{' and more' if len(missing) > 10 else ''}")
    if missing:
        raise typer.Exit(exit_codes.FAILED)


def _ids(events: list[dict[str, Any]]) -> list[int]:
    return [event["id"] for event in events]
