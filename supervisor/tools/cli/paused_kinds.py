"""`supervisor kinds pause`, `resume`, `paused` and `end-quarantine`."""

from typing import Annotated

import typer

from supervisor.core.features.paused_kinds.api import pause_kind, paused_kinds, resume_kind
from supervisor.core.features.paused_kinds.queries import has_handler
from supervisor.tools.cli import output
from supervisor.tools.cli.database_options import DatabaseOptions, with_database_options
from supervisor.tools.cli.options import AuthorOption, DryRun, Json, user_name
lazy from supervisor.core.control import quarantine

KindArgument = Annotated[str, typer.Argument(metavar="KIND", help="The exact name of the kind.")]


@with_database_options
def paused(db: DatabaseOptions, as_json: Json = False) -> None:
    """List the paused kinds."""

    with db.connect() as conn:
        kinds = paused_kinds(conn, schema=db.schema)
    if as_json:
        output.print_json({"paused_kinds": [paused_kind._asdict() for paused_kind in kinds]})
        return
    for line in [paused_kind.words for paused_kind in kinds] or ["no kind is paused"]:
        output.console().print(output.clean(line))


@with_database_options
def pause(
    db: DatabaseOptions,
    kind: KindArgument,
    by: AuthorOption = None,
    dry_run: DryRun = False,
    as_json: Json = False,
) -> None:
    """Stop workers from claiming jobs of one kind, in all queues. Running jobs continue, and you can still enqueue."""

    with db.connect(dry_run=dry_run) as conn:
        changed = pause_kind(conn, kind, by=by or user_name(), schema=db.schema)
        handled = has_handler(conn, db.schema, kind)
    text = f"{output.clean(kind)} {'is paused' if changed else 'was paused already'}"
    if not handled:
        text += ", but no running supervisor has a handler for it"
    if handled is False:
        text += ": check the spelling"
    document = {"kind": kind, "paused": True, "changed": changed, "has_handler": bool(handled)}
    output.print_outcome(document, text, as_json=as_json, changed=changed and handled)


@with_database_options
def resume(db: DatabaseOptions, kind: KindArgument, dry_run: DryRun = False, as_json: Json = False) -> None:
    """Let workers claim the jobs of a paused kind again."""

    with db.connect(dry_run=dry_run) as conn:
        changed = resume_kind(conn, kind, schema=db.schema)
    text = f"{output.clean(kind)} {'is resumed' if changed else 'was not paused'}"
    output.print_outcome({"kind": kind, "paused": False, "changed": changed}, text, as_json=as_json, changed=changed)


@with_database_options
def end_quarantine(db: DatabaseOptions, kind: KindArgument, dry_run: DryRun = False, as_json: Json = False) -> None:
    """Let the jobs of a quarantined kind run in the regular workers again."""

    with db.connect(dry_run=dry_run) as conn:
        changed = quarantine.end_quarantine(conn, kind, schema=db.schema)
    text = f"{output.clean(kind)} {'is no longer' if changed else 'was not'} in quarantine"
    output.print_outcome(
        {"kind": kind, "quarantined": False, "changed": changed}, text, as_json=as_json, changed=changed
    )
