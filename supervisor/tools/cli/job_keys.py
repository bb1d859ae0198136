"""The option --unique-key, which selects a job in place of its id.

Elsewhere: which job a key stands for (workflows/sql/job_with_key.sql).
"""

from collections.abc import Callable
from inspect import Parameter, Signature, signature
from typing import TYPE_CHECKING, Annotated, Any

import typer

from supervisor.tools.cli.error_report import CommandFailed
lazy from supervisor.core.adapters.psycopg import PsycopgAdapter
lazy from supervisor.core.db.queries.lookups import job_with_key
lazy from supervisor.core.model.job_options import id_or_key

if TYPE_CHECKING:
    from supervisor.tools.cli.database_options import DatabaseOptions

UniqueKey = Annotated[
    str | None,
    typer.Option(
        metavar="KEY",
        help="Instead of an id: the running job with this unique key, or else the queued one, or else the newest.",
    ),
]


def id_of_key(db: DatabaseOptions, key: str) -> int:
    """The id of the job that *key* stands for. Fails the command if there is none."""
    id_or_key(None, key)
    with db.connect() as conn:
        job_id = PsycopgAdapter(conn).run(job_with_key(db.schema, key))
    if job_id is None:
        raise CommandFailed(f"no job in schema {db.schema!r} has the unique key {key!r}")
    return job_id


def with_unique_key(command: Callable[..., None]) -> Callable[..., None]:
    """Let *command*, which takes a DatabaseOptions and then a `job_id`, take --unique-key instead of the id."""

    def run(db: DatabaseOptions, job_id: int, unique_key: str | None, **options: Any) -> None:
        command(db, job_id if unique_key is None else id_of_key(db, unique_key), **options)

    own = [*signature(command, eval_str=True).parameters.values()]
    at = next(index for index, parameter in enumerate(own) if parameter.default is not Parameter.empty)
    option = Parameter("unique_key", own[at].kind, default=None, annotation=UniqueKey)
    run.__name__, run.__doc__ = command.__name__, command.__doc__
    vars(run)["__signature__"] = Signature([*own[:at], option, *own[at:]])
    return run


def with_id_placeholder(command: Any, ctx: Any, args: list[str]) -> list[str]:
    """If --unique-key replaces the id in *args*, add an id for the parser, so that the others keep their places."""
    if not {"job_id", "unique_key"} <= {parameter.name for parameter in command.params}:
        return args
    values, _, _ = command.make_parser(ctx).parse_args(args=list(args))
    return ["0", *args] if isinstance(values.get("unique_key"), str) else args
