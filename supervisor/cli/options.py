"""Options that several commands share. Every command imports this module, so it imports little itself."""

from typing import Annotated

import typer

DatabaseUrl = Annotated[
    str | None,
    typer.Option(
        metavar="ADDRESS",
        help="Address of the database; better set as SUPERVISOR_DATABASE_URL (default: an embedded PostgreSQL).",
        show_default=False,
    ),
]
Schema = Annotated[
    str | None, typer.Option(metavar="NAME", help="Schema of the job queue (default: supervisor).", show_default=False)
]
CeleryApp = Annotated[
    str | None,
    typer.Option(metavar="APP", help="A Celery application, as for celery -A: proj.celery:app.", show_default=False),
]
Json = Annotated[bool, typer.Option("--json", help="Print the result as one JSON document.")]
SkipDown = Annotated[
    bool,
    typer.Option(
        "--skip-down",
        help="With several databases: name those that are down, but fail only if all are. A refused login still "
        "fails, but a server that refuses the login of a pooler can look down: see the pooler's log.",
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Print what would be changed, and change nothing.")]
Plan = Annotated[
    str | None,
    typer.Option(
        metavar="FILE",
        help="With --dry-run: write the ids that would be changed to FILE. Without it: change no others than these.",
        show_default=False,
    ),
]
RunDir = Annotated[
    str | None, typer.Option(metavar="DIR", help="Directory of the supervisor's run file.", show_default=False)
]
JobId = Annotated[int, typer.Argument(metavar="ID", help="The job.", show_default=False)]
Decrypt = Annotated[
    bool, typer.Option("--decrypt", help="Decrypt what is encrypted, with the keys of SUPERVISOR_PAYLOAD_KEYS.")
]
