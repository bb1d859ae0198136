"""Least-privilege roles, and their rights to the queue's tables and functions.

    producer   adds jobs and events, only by functions
    worker     runs the service: claims, results, leases, sweeps, retention
    operator   reads everything, and gives commands by functions: retry, cancel, ...
    reader     reads everything

These are group roles that cannot log in. A DBA grants them to roles that can. Their names consist of a prefix and the
purpose, as in supervisor_producer. The usual prefix is the name of the schema.

    migrate --roles --> create missing roles, revoke everything, grant the rights below   (one transaction)
    migrate         --> grant the same rights again if it installed something; the table `migration` has the prefix

Always true: after a grant the four roles have exactly the rights that are listed here, and PUBLIC has none. A table or
function that is not listed is granted to no role; a test finds what is missing. The functions for producers and
operators run with the rights of their owner and a pinned search_path. So these roles change tables only through them.

Elsewhere: the rest of a migration (migrate.py); the page for DBAs (docs/roles.md).
"""

import re
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import psycopg
from psycopg import errors, sql

from supervisor.db.schema.citus import STAY_LOCAL
from supervisor.db.statements import check_schema
from supervisor.errors import InvalidJob, SupervisorError

PURPOSES: Final = ("producer", "worker", "operator", "reader")
_PREFIX: Final = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,53}")


class Access(NamedTuple):
    """The rights to one table, in the words of GRANT. An empty text grants nothing."""

    worker: str = ""
    look: str = ""
    """The rights of both operator and reader."""

    def of(self, purpose: str) -> tuple[str, ...]:
        """The rights of the role with this purpose."""
        words = self.worker if purpose == "worker" else self.look if purpose in ("operator", "reader") else ""
        return tuple(word.strip() for word in words.split(",") if word.strip())


TABLES: Final[dict[str, Access]] = {
    "job": Access(worker="select, update, delete", look="select"),
    "session": Access(worker="select, insert, update", look="select"),
    "look": Access(worker="select, insert, update", look="select"),
    "lane": Access(worker="select, insert, update, delete", look="select"),
    "parent": Access(worker="select, insert, update, delete", look="select"),
    "waiting": Access(worker="select, insert, delete", look="select"),
    "dead_letter": Access(worker="select, insert", look="select"),
    "failed_job": Access(worker="select, insert, update, delete", look="select"),
    "deleted_job": Access(worker="select", look="select"),
    "history": Access(worker="select, insert", look="select"),
    "history_default": Access(worker="select", look="select"),
    "tally": Access(worker="select, insert, update", look="select"),
    "run_stats": Access(worker="select, insert, update", look="select"),
    "queue": Access(worker="select, update", look="select"),
    "place": Access(worker="select, insert, delete", look="select"),
    "pace": Access(worker="select, insert, delete", look="select"),
    "outbox": Access(worker="select, update, delete", look="select"),
    "outbox_parked": Access(worker="select, insert", look="select"),
    "outbox_sent": Access(worker="select, insert", look="select"),
    "outbox_sent_default": Access(worker="select", look="select"),
    "outbox_part": Access(worker="select, update", look="select"),
    "outbox_log": Access(worker="select", look="select"),
    "outbox_connector": Access(worker="select", look="select"),
    "outbox_handover": Access(worker="select", look="select"),
    "relay": Access(worker="select, insert, update, delete", look="select"),
    "inbox": Access(worker="select, insert", look="select"),
    "inbox_received": Access(worker="select, insert", look="select"),
    "inbox_parked": Access(worker="select, insert", look="select"),
    "schedule": Access(worker="select, insert, update, delete", look="select"),
    "schedule_version": Access(worker="select, insert, update, delete", look="select"),
    "handler_version": Access(worker="select, insert, update, delete", look="select"),
    "handler": Access(worker="select, insert, update, delete", look="select"),
    "follow_up": Access(worker="select, insert, update, delete", look="select"),
    "result": Access(worker="select, insert, update", look="select"),
    "run_log": Access(worker="select, insert, update, delete", look="select"),
    "stack": Access(worker="select, insert", look="select"),
    "awaited": Access(worker="select", look="select"),
    "gated": Access(worker="select, insert, update, delete", look="select"),
    "step": Access(worker="select, insert, update, delete", look="select"),
    "signal": Access(worker="select", look="select"),
    "message": Access(worker="select, update, delete", look="select"),
    "stream_part": Access(worker="select, insert, update", look="select"),
    "stream_event": Access(worker="select, insert, delete", look="select"),
    "gate_note": Access(worker="select, insert, delete, update", look="select"),
    "need": Access(worker="select, insert, update, delete", look="select"),
    "need_site": Access(worker="select, insert, update", look="select"),
    "need_job": Access(worker="select, insert, update, delete", look="select"),
    "job_after": Access(worker="select, delete", look="select"),
    "rate": Access(worker="select, insert, delete", look="select"),
    "rate_owed": Access(worker="select, insert, delete, update", look="select"),
    "unique_hold": Access(worker="select", look="select"),
    "rebuild": Access(worker="select, insert, update", look="select"),
    "migration": Access(worker="select", look="select"),
    "jobs": Access(worker="select", look="select"),
}
"""The rights to tables and views. Partitions by day are not listed: they are used through their parent table."""

SEQUENCES: Final[tuple[str, ...]] = (
    "job_id_seq",
    "gate_note_id_seq",
    "rate_id_seq",
    "rate_owed_id_seq",
    "message_id_seq",
    "outbox_id_seq",
    "inbox_parked_id_seq",
    *(f"front_{number}" for number in range(8)),
)
"""The sequences of identity columns and of fronts. No role needs a right to them, and none has one."""

_WORKER: Final = ("worker",)
_OPERATOR: Final = ("operator",)
_WORKER_AND_OPERATOR: Final = ("worker", "operator")
FUNCTIONS: Final[dict[str, tuple[str, ...]]] = {
    "enqueue": ("producer", "worker"),
    "enqueue_many": ("producer", "worker"),
    "enqueue_batch": ("producer", "worker"),
    "after_problem": ("producer", "worker"),
    "problem": (),
    "size_problem": (),
    "json_problem": (),
    "check_value": (),
    "delay_problem": (),
    "name_problem": (),
    "type_problem": (),
    "warn_of_unknown": (),
    "options_problem": (),
    "parents_problem": (),
    "circle_problem": (),
    "order_links": (),
    "names_gate": (),
    "new_job": (),
    "new_jobs": (),
    "long_form": (),
    "each_problem": (),
    "add_all_keyed": (),
    "key_holder": (),
    "hold_key": (),
    "key_of": (),
    "prune_holds": (),
    "add_keyed": (),
    "job_enqueued": (),
    "wake": _WORKER,
    "wake_text": _WORKER,
    "set_slots": _OPERATOR,
    "open_session": _WORKER,
    "renew": _WORKER,
    "close_session": _WORKER,
    "move_session": _WORKER,
    "look": _WORKER,
    "reap": _WORKER,
    "work": _WORKER,
    "claim_one": _WORKER,
    "next_own": _WORKER,
    "front_of": (),
    "note_front": _WORKER,
    "catch_up": _WORKER,
    "claims_key": _WORKER,
    "await_claims": _WORKER_AND_OPERATOR,
    "running_of": _WORKER_AND_OPERATOR,
    "count_queue": _WORKER_AND_OPERATOR,
    "held_places": ("worker", "operator", "reader"),
    "free_places": ("worker", "operator", "reader"),
    "pace_of": ("worker", "operator", "reader"),
    "note_starts": _WORKER,
    "starts_again": _WORKER,
    "hold_places": _WORKER,
    "take_places": _WORKER,
    "check_queue": (),
    "tell_queue": _WORKER,
    "forget_queue": (),
    "pause_queue": _OPERATOR,
    "resume_queue": _OPERATOR,
    "set_queue": _OPERATOR,
    "unset_queue": _OPERATOR,
    "backoff": _WORKER,
    "own_priority": _WORKER,
    "noted": _WORKER,
    "failure_of": _WORKER,
    "note_failures": _WORKER,
    "bury_jobs": _WORKER,
    "bury": _WORKER,
    "move_jobs": _WORKER,
    "move": _WORKER,
    "settle": _WORKER,
    "discover": ("worker", "operator", "reader"),
    "low_water": _WORKER,
    "put_back": _WORKER,
    "call_back": _WORKER,
    "sweep": _WORKER,
    "sweep_lanes": _WORKER,
    "sweep_ended": _WORKER,
    "make_partitions": _WORKER,
    "drop_partitions": _WORKER,
    "prune": _WORKER,
    "parked_at": _WORKER,
    "next_gate": _WORKER,
    "gate_key": _WORKER,
    "rate_tick": _WORKER,
    "rate_step": _WORKER,
    "starts_of": _WORKER,
    "tell_gates": _WORKER,
    "lock_keys": _WORKER,
    "hold_row": _WORKER,
    "advance": _WORKER,
    "unpark": _WORKER,
    "claimable_parked": _WORKER,
    "note_arrivals": _WORKER,
    "in_line": _WORKER,
    "tell_let_in": _WORKER,
    "pass_order": _WORKER,
    "pass_concurrency": _WORKER,
    "pass_rate": _WORKER,
    "pass_parents": _WORKER,
    "pass_gates": _WORKER,
    "pass_notes": _WORKER,
    "cancel_child": _WORKER,
    "freed": _WORKER,
    "go_back": _WORKER,
    "buried": _WORKER,
    "note_spent": _WORKER,
    "owe": _WORKER,
    "pay_debts": _WORKER,
    "keep_starts": _WORKER,
    "run_started": _WORKER,
    "run_ended": _WORKER,
    "parents_ended": _WORKER,
    "limit_start": (),
    "expire_jobs": _WORKER,
    "limit_finish": (),
    "overdue_error": _WORKER,
    "end_overdue": _WORKER,
    "declare_follow_ups": _WORKER,
    "pending_follow_up": (),
    "ended_steps": (),
    "follow_up_jobs": _WORKER,
    "catch_up_follow_ups": _WORKER,
    "await_follow_ups": (),
    "step_undone": _WORKER,
    "deal_turns": _WORKER,
    "take_turns": _WORKER,
    "await_place": _WORKER,
    "turn_places": _WORKER,
    "add_job": (),
    "lacks_alone": _WORKER,
    "hold_jobs": _WORKER,
    "wait_for_need": _WORKER,
    "admit_needing": _WORKER,
    "pass_need": _WORKER,
    "recall_needs": _WORKER,
    "need_works": _WORKER,
    "need_seen": _WORKER,
    "prune_sites": (),
    "known_needs": _WORKER,
    "needs": ("worker", "operator", "reader"),
    "close_need": _OPERATOR,
    "open_need": _OPERATOR,
    "lock_need": (),
    "add_gated": (),
    "add_gated_many": (),
    "ungate": (),
    "enter_gates": (),
    "set_due": _WORKER,
    "cancel_waiting": (),
    "prune_dead": (),
    "prune_gates": (),
    "release_order": _OPERATOR,
    "publish": ("producer", "worker"),
    "publish_many": ("producer", "worker"),
    "event_problem": (),
    "outbox_added": (),
    "set_part": (),
    "debezium_mode": ("worker", "operator", "reader"),
    "log_problem": ("worker", "operator", "reader"),
    "kafka_headers": (),
    "kafka_message": (),
    "log_event": (),
    "to_log": (),
    "part_waits": (),
    "debezium_beat": (),
    "use_debezium": (),
    "use_relay": (),
    "begin_handover": (),
    "end_handover": _WORKER,
    "read_outbox": _WORKER,
    "lead_parts": _WORKER,
    "give_parts": _WORKER,
    "relay_gone": _WORKER,
    "raise_low": _WORKER,
    "confirm_events": _WORKER,
    "refuse_events": _WORKER,
    "held_keys": _WORKER,
    "first_seen": ("producer", "worker"),
    "note_received": _WORKER,
    "receive": _WORKER,
    "park_received": _WORKER,
    "tidy_outbox": _WORKER,
    "replay_events": _OPERATOR,
    "drop_events": _OPERATOR,
    "finish_with_results": _WORKER,
    "finish_job": _WORKER,
    "refuse_commit": _WORKER,
    "tell_awaited": _WORKER,
    "await_results": ("producer", "worker", "operator"),
    "forget_awaited": ("producer", "worker", "operator"),
    "say_progress": _WORKER,
    "ask_stack": ("operator", "reader"),
    "store_logs": _WORKER,
    "held_runs": _WORKER,
    "store_steps": _WORKER,
    "wait_end": _WORKER,
    "journal_of": _WORKER,
    "await_steps": _WORKER,
    "start_afresh": _WORKER,
    "note_steps": _WORKER,
    "steps_of": _WORKER,
    "beyond_previous": ("worker", "operator", "reader"),
    "wait_step": _WORKER,
    "any_left": _WORKER,
    "waits_until": _WORKER,
    "signalled": _WORKER,
    "pass_steps": _WORKER,
    "owed_to": (),
    "hand_signal": (),
    "prune_signals": (),
    "signal": ("producer", "worker", "operator"),
    "send": ("producer", "worker", "operator"),
    "try_send": ("producer", "worker", "operator"),
    "is_received": ("worker", "operator", "reader"),
    "settle_offers": _WORKER,
    "offer_messages": _WORKER,
    "forget_received": _WORKER,
    "prune_messages": (),
    "last_offset": _WORKER,
    "tell_readers": _WORKER,
    "end_part": _WORKER,
    "close_parts": _WORKER,
    "take_back_step": _WORKER,
    "restore_step": _WORKER,
    "write_streams": _WORKER,
    "detach_streams": _WORKER,
    "take_back_all": (),
    "prune_streams": (),
    "read_streams": ("producer", "worker", "operator"),
    "steps_ended": _WORKER,
    "link_gathered": _WORKER,
    "resume_gather": _WORKER,
    "gather_circle": (),
    "begin_gather": _WORKER,
    "gathered_ends": _WORKER,
    "withdraw_links": (),
    "cancel_unwanted": _WORKER,
    "cancel_gathered": _WORKER,
    "drop_gathered": _WORKER,
    "drop_given_up": _WORKER,
    "acted_on": (),
    "answerable": (),
    "named_step": (),
    "reopen_steps": (),
    "move_waits": (),
    "forget_steps": (),
    "forget_from": (),
    "retry_job_from": _OPERATOR,
    "answer_step": _OPERATOR,
    "retry_job": _OPERATOR,
    "cancel_job": _OPERATOR,
    "delete_job": _OPERATOR,
    "release_waiting": (),
    "forget_notes": (),
    "cancels_of": _WORKER,
    "has_text": (),
    "find_jobs": ("worker", "operator", "reader"),
    "matching": ("operator", "reader"),
    "key_usage": ("operator", "reader"),
    "cancel_jobs": _OPERATOR,
    "retry_jobs": _OPERATOR,
    "reschedule_job": _OPERATOR,
    "cron_problem": (),
    "check_schedule": (),
    "declare_schedules": _WORKER,
    "declare_kinds": _WORKER,
    "declared_for": ("producer", "worker"),
    "running_kinds": ("producer", "worker", "operator", "reader"),
    "was_served": ("producer", "worker"),
    "as_declared": (),
    "filled_key": (),
    "completed": (),
    "completed_one": (),
    "all_declared": (),
    "plan_schedule": _WORKER,
    "schedule_job": _WORKER,
    "keys_to_fill": _WORKER,
    "fire_ticks": _WORKER,
    "fire_schedule": _WORKER,
    "check_timing": (),
    "add_schedule": ("producer", "worker", "operator"),
    "remove_schedule": ("producer", "worker", "operator"),
    "pause_schedule": _OPERATOR,
    "resume_schedule": _OPERATOR,
    "run_schedule": _OPERATOR,
    "set_schedule": _OPERATOR,
    "unset_schedule": _OPERATOR,
}
"""The roles that may execute each function. Those without a role are for functions that run as the owner."""


class RolesRefused(SupervisorError):
    """The roles cannot be created or granted. Nothing was changed.

    Attributes:
        reason: The reason, and what to do.
        statements: If the right to create roles is missing: the statements that a DBA has to run first.
    """

    def __init__(self, reason: str, statements: Iterable[str] = ()) -> None:
        super().__init__(reason, tuple(statements))
        self.reason = reason
        self.statements = tuple(statements)

    def __str__(self) -> str:
        if not self.statements:
            return f"{self.reason}; nothing was changed"
        return (
            f"{self.reason}, and nothing was changed: have a DBA run {' '.join(self.statements)} and repeat this "
            "(`supervisor migrate --roles --print` prints all of it)"
        )


# Functions are granted by name, because one name may have several forms: one of them for the previous release.
_CALLS: Final = """do $$
declare
    f regprocedure;
begin
    for f in select p.oid from pg_catalog.pg_proc p
              where p.pronamespace = '{schema}'::regnamespace and p.proname = any ('{{{functions}}}') loop
        execute format('grant execute on function %s to {role}', f);
    end loop;
end $$;"""


# From PostgreSQL 17 on, there is a right to vacuum tables of another owner.
_MAINTENANCE: Final = """do $$
begin
    if current_setting('server_version_num')::integer >= 170000 then
        execute 'grant maintain on {tables} to {role}';
    end if;
end $$;"""


def check_prefix(prefix: str) -> str:
    """Return *prefix*, or raise InvalidJob if the names of roles cannot begin with it."""
    if not _PREFIX.fullmatch(prefix):
        raise InvalidJob(
            "role_prefix", "must be 1 to 54 of a-z, 0-9 and _, not starting with a digit or pg_ (give --role-prefix)"
        )
    return prefix


def names(prefix: str) -> dict[str, str]:
    """The name of the role for each purpose."""
    return {purpose: f"{check_prefix(prefix)}_{purpose}" for purpose in PURPOSES}


def creations(missing: Iterable[str]) -> list[str]:
    """The statements that create the *missing* roles, one for each."""
    return [f"create role {_quoted(name)} nologin;" for name in missing]


def grants(schema: str, roles: dict[str, str]) -> list[str]:
    """The statements that give *roles* (name by purpose) exactly the rights above, and take all rights from PUBLIC."""
    where = _quoted(check_schema(schema))
    everyone = ", ".join(["public", *map(_quoted, roles.values())])
    made = [
        f"revoke all on {kind} {where} from {everyone};"
        for kind in ("schema", "all tables in schema", "all sequences in schema", "all functions in schema")
    ]
    if roles:
        made.append(f"grant usage on schema {where} to {', '.join(map(_quoted, roles.values()))};")
    for table, access in TABLES.items():
        made += [
            f"grant {', '.join(rights)} on {where}.{_quoted(table)} to {_quoted(name)};"
            for purpose, name in roles.items()
            if (rights := access.of(purpose))
        ]
    if "worker" in roles:
        worn = ", ".join(f"{where}.{_quoted(table)}" for table, access in TABLES.items() if "delete" in access.worker)
        made.append(_MAINTENANCE.format(tables=worn, role=_quoted(roles["worker"])))
    for purpose, name in roles.items():
        calls = [function for function, whose in FUNCTIONS.items() if purpose in whose]
        if calls:
            made.append(_CALLS.format(schema=schema, functions=",".join(calls), role=_quoted(name)))
    return made


def script(schema: str, prefix: str) -> str:
    """One script for psql that creates the roles and grants their rights. It may be run more than once.

    The schema must have been migrated before.
    """
    roles = names(prefix)
    made = [
        "-- The roles of pg-supervisor: run this as the owner of the schema, who may create roles, or as a superuser.",
        "begin;",
        STAY_LOCAL,
        *(
            f"do $$ begin {create} exception when duplicate_object then null; end $$;"
            for create in creations(roles.values())
        ),
        *grants(schema, roles),
        f"alter table {_quoted(schema)}.migration add column if not exists roles text;",
        f"update {_quoted(schema)}.migration set roles = {sql.Literal(prefix).as_string(None)};",
        "commit;",
        "",
    ]
    return "\n".join(made)


def apply(
    cur: psycopg.Cursor[tuple[Any, ...]], schema: str, prefix: str | None, *, renewed: bool, functions_of: str | None
) -> tuple[str, ...]:
    """Create the roles of *prefix* and grant their rights, in the caller's transaction. Return the names of the roles.

    Args:
        prefix: None: use the roles that were created earlier, if there are any and if *renewed* is true.
        renewed: Whether something was installed, so that the rights must be granted again.
        functions_of: The newer release that installed the functions, if there is one. Only that release knows the
            rights to them.

    Raises:
        RolesRefused: A role is missing and this role may not create it, or the functions are those of a newer release.
    """
    where = sql.Identifier(schema)
    cur.execute(sql.SQL("alter table {}.migration add column if not exists roles text").format(where))
    if functions_of is not None:
        if prefix is not None:
            raise RolesRefused(
                f"the functions are of release {functions_of}, which is newer: use its `migrate --roles`"
            )
        return ()
    if prefix is None:
        cur.execute(
            sql.SQL("select roles from {}.migration where roles is not null order by version desc limit 1").format(
                where
            )
        )
        recorded = cur.fetchone()
        if recorded is None or not renewed:
            return ()
        roles = names(recorded[0])
        present = _present(cur, roles.values())
        roles = {purpose: name for purpose, name in roles.items() if name in present}
    else:
        roles = names(prefix)
        present = _present(cur, roles.values())
        _create(cur, [name for name in roles.values() if name not in present])
        cur.execute(sql.SQL("update {}.migration set roles = %s").format(where), (prefix,))
    for statement in grants(schema, roles):
        cur.execute(statement.encode())
    return tuple(roles.values())


def _present(cur: psycopg.Cursor[tuple[Any, ...]], wanted: Iterable[str]) -> set[str]:
    cur.execute("select rolname from pg_catalog.pg_roles where rolname = any (%s)", (list(wanted),))
    return {row[0] for row in cur.fetchall()}


def _create(cur: psycopg.Cursor[tuple[Any, ...]], missing: list[str]) -> None:
    for statement in creations(missing):
        try:
            with cur.connection.transaction():
                cur.execute(statement.encode())
        except (errors.DuplicateObject, errors.UniqueViolation):
            pass  # created at the same time from another database of this server
        except errors.InsufficientPrivilege as error:
            row = cur.execute("select current_user").fetchone()
            me = row[0] if row else "?"
            raise RolesRefused(f"role {me!r} may not create roles", creations(missing)) from error


def _quoted(name: str) -> str:
    return sql.Identifier(name).as_string(None)
