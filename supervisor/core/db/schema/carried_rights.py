"""Copies existing privileges to the tables, sequences and functions that a migration creates, so no role loses access.

    record_rights() --> the migrations and the functions --> copy_rights()      (PL/pgSQL, in one transaction)

A new object gets
* the privileges of an earlier object with the same name, such as the overload of `enqueue` with fewer parameters;
* each privilege that a role had on all of the queue's objects of that type, as after `grant ... on all tables in
  schema`. The four group roles are excluded here, because rights.py defines their privileges.

A custom role keeps working, although the functions that it calls now use new objects:
* it may call each new function that one of its functions calls on its behalf;
* it may use the new functions and tables that clients now need for the same operations (_CLIENT_CALLS, _CLIENT_READS);
* if it may run jobs (call `work`, and delete from `job`), it gets the worker's privileges on all new objects.

Any role that may read the view `jobs` may also call a new function of LOOKUPS. That includes `pg_read_all_data`.

PostgreSQL grants new functions to PUBLIC. Unless one of the first two rules does so too, that grant is revoked if a
function of the same name existed, if the schema has the group roles, or if PUBLIC could call no earlier function.

Always true: the privileges on existing objects are not changed, except that a role that gets `repeated_steps` also gets
`pending_follow_up`. Clients call both in one statement. So a function that runs with its caller's privileges must not
begin to use an existing object that the caller has not needed before.

Elsewhere: the privileges of the group roles (roles.py).
"""

from collections.abc import Iterable
from functools import cache
from typing import Final

from supervisor.core.db.schema import call_graph, function_files
from supervisor.core.db.schema.rights import FUNCTIONS, LOOKUPS, PURPOSES, SEQUENCES, TABLES

#: For a function that a role may call, or a table that it may read: the functions that clients call along with it.
_CLIENT_CALLS: Final = {
    "enqueue": ("holder_kind",),
    "enqueue_many": ("reserve_ids", "order_turns", "holder_kind"),
    "finish_job": ("prepare_commit", "has_written", "finishes_jobs"),
    "refuse_commit": ("prepare_commit",),
    "celery_put": ("celery_swap", "celery_expire"),
    "claim_one": ("is_taken",),
    "signal": ("add_signal", "note_sent"),
    "try_send": ("note_sent", "job_with_key"),
    "await_results": ("result_note",),
    "job_to_correct": ("note_unset_fields",),
    "retry_job": ("repeated_steps", "orphans", "workflow_fate", "workflows_above", "workflows_to_resume"),
    "retry_job_from": ("repeated_steps", "retry_workflows", "workflows_above", "workflows_to_resume"),
    "find_jobs": ("last_gone_id",),
    "delete_job": ("needed_by_cleanups", "workflows_above", "remove_tagged_signals", "count_tagged_signals"),
    "repeated_steps": ("command_effects",),
    "command_effects": ("needed_by_cleanups", "workflows_above", "count_tagged_signals", "job_progress"),  # previews
    "family_notices": ("saga_notices",),
    "step": ("repeated_steps", "command_effects", "workflow_kinds", "workflow_summary"),
    "job": ("paused_kinds", "job_with_key"),
    "matching": ("paused_kinds", "repeated_steps"),
    "run_schedule": ("backfill_ticks",),  # the same job, for another time
}
#: The commands that compare their jobs with a confirmation first (core/control/bindings.py).
_CONFIRMED_COMMANDS: Final = (
    "retry_job", "retry_job_from", "cancel_job", "delete_job", "reschedule_job", "compensate_job", "release_order",
)  # fmt: skip
#: The commands that the dashboard records with `note_submission`, except those that producers or workers have too.
_FORM_COMMANDS: Final = (
    "retry_job", "retry_jobs", "retry_job_from", "cancel_job", "cancel_jobs", "delete_job", "reschedule_job",
    "correct_job", "compensate_job", "answer_step", "release_order", "pause_queue", "resume_queue", "set_queue",
    "pause_kind", "resume_kind", "close_need", "open_need", "pause_schedule", "resume_schedule", "run_schedule",
    "set_schedule", "replay_events", "drop_events",
)  # fmt: skip
#: Likewise, the tables that clients read along with a table or a function.
_CLIENT_READS: Final = {"step": ("cause", "submission"), "note_submission": ("submission",)}

# One row for each right; an object without any has a row of nulls.
_RIGHTS: Final = """
        select o.kind, o.id, o.name, o.identity, a.grantee, a.privilege_type as privilege, a.is_grantable as grantable
          from (select 'function', oid, proname, oid::regprocedure::text, coalesce(proacl, acldefault('f', proowner))
                  from pg_catalog.pg_proc where pronamespace = {schema_literal}::regnamespace
                 union all
                select 'table', oid, relname, oid::regclass::text, coalesce(relacl, acldefault('r', relowner))
                  from pg_catalog.pg_class
                 where relnamespace = {schema_literal}::regnamespace and relkind in ('r', 'p', 'v')
                 union all
                select 'sequence', oid, relname, oid::regclass::text, coalesce(relacl, acldefault('s', relowner))
                  from pg_catalog.pg_class where relnamespace = {schema_literal}::regnamespace and relkind = 'S'
               ) as o (kind, id, name, identity, acl)
          left join lateral aclexplode(nullif(o.acl, '{}')) a on true"""

_RECORD_RIGHTS: Final = """
    perform set_config('pg_supervisor.rights', (select coalesce(json_agg(r)::text, '[]') from ({rights}) r), true);
"""

_COPY_RIGHTS: Final = """
    declare
        statement text;
        prefix constant text := (select to_jsonb(m) ->> 'roles' from {{schema}}.migration m
                                  where to_jsonb(m) ->> 'roles' is not null order by m.version desc limit 1);
    begin
        for statement in
            with recursive earlier as (
                select * from json_to_recordset(current_setting('pg_supervisor.rights')::json)
                    as e (kind text, id oid, name name, grantee oid, privilege text, grantable boolean)),
            own_acl as (select * from earlier e where e.name = any ({queue_objects})),
            group_roles as (select r.oid from pg_catalog.pg_roles r, unnest({purposes}) as purpose
                             where r.rolname = prefix || '_' || purpose),
            custom as (select * from own_acl o where o.grantee <> 0 and o.grantee not in (select * from group_roles)),
            on_all as (
                select o.kind, o.grantee, o.privilege, bool_and(o.grantable) as grantable from own_acl o
                 where o.grantee not in (select * from group_roles)
                 group by 1, 2, 3
                having count(distinct o.id) = (select count(distinct x.id) from own_acl x where x.kind = o.kind)),
            new_acl as (select * from ({rights}) r where (r.kind, r.id) not in (select e.kind, e.id from earlier e)),
            new_calls as materialized (
                select split_part(c, ' ', 1)::name as caller, split_part(c, ' ', 2)::name as called
                  from unnest({calls}) as c
                 where split_part(c, ' ', 2) not in (select e.name::text from earlier e where e.kind = 'function')),
            reached as (
                select c.name, c.grantee from custom c
                 where c.kind = 'function' or c.privilege = 'SELECT' and c.grantee not in (select * from workers)
                   and c.name <> 'signal'  -- reading this table must not count as calling the function
                 union
                select n.called, r.grantee from reached r join new_calls n on n.caller = r.name),
            workers as (
                select distinct c.grantee from custom c
                 where (c.name, c.privilege) in (('work', 'EXECUTE'), ('job', 'DELETE'))
                   and has_table_privilege(c.grantee, '{{schema}}.job', 'delete')
                   and exists (select from own_acl o where o.name = 'work'
                                  and case o.grantee when 0 then true
                                                     else pg_has_role(c.grantee, o.grantee, 'usage') end)),
            carried as (
                select m.kind, m.identity, e.grantee, e.privilege, e.grantable
                  from new_acl m join earlier e using (kind, name) where e.grantee is not null
                 union
                select m.kind, m.identity, r.grantee, 'EXECUTE', false
                  from new_acl m join reached r using (name) where m.kind = 'function'
                 union
                select m.kind, m.identity, r.grantee, 'SELECT', false from new_acl m, reached r
                 where m.kind = 'table' and r.name || ' ' || m.name = any ({reads})
                 union
                select m.kind, '{{schema}}.pending_follow_up(jsonb)', r.grantee, 'EXECUTE', false
                  from new_acl m join reached r using (name) where m.name = 'repeated_steps'
                 union
                select m.kind, m.identity, w.grantee, split_part(needed, ' ', 3), false
                  from new_acl m, workers w, unnest({worker_rights}) as needed
                 where (m.kind, m.name::text) = (split_part(needed, ' ', 1), split_part(needed, ' ', 2))
                 union
                select m.kind, m.identity, e.grantee, 'EXECUTE', false from new_acl m, earlier e
                 where m.name = any ({lookups}) and e.name = 'jobs' and e.privilege = 'SELECT'
                 union
                select m.kind, m.identity, 'pg_read_all_data'::regrole::oid, 'EXECUTE', false from new_acl m
                 where m.name = any ({lookups})
                   and (prefix is not null or exists (select from own_acl o where o.kind = m.kind group by o.id
                                                      having bool_and(o.grantee is distinct from 0)))
                 union
                select m.kind, m.identity, a.grantee, a.privilege, a.grantable
                  from new_acl m join on_all a using (kind))
            select concat('revoke ', m.privilege, ' on ', m.kind, ' ', m.identity, ' from public') from new_acl m
             where m.grantee = 0
               and (prefix is not null or (m.kind, m.name) in (select e.kind, e.name from earlier e)
                    or (select bool_and(o.grantee is distinct from 0) from own_acl o where o.kind = m.kind))
               and (m.kind, m.identity, m.privilege) not in (
                       select c.kind, c.identity, c.privilege from carried c where c.grantee = 0)
             union all
            select concat('grant ', c.privilege, ' on ', c.kind, ' ', c.identity, ' to ',
                          case when c.grantee = 0 then 'public' else c.grantee::regrole::text end,
                          case when c.grantable then ' with grant option' end)
              from (select * from carried except select kind, identity, grantee, privilege, grantable from new_acl) c
        loop
            execute statement;
        end loop;
    end;
"""


def record_rights() -> str:
    """Return PL/pgSQL that records the privileges for this transaction, with unfilled placeholders."""
    return _RECORD_RIGHTS.format(rights=_RIGHTS)


@cache
def copy_rights() -> str:
    """Return PL/pgSQL that grants privileges on objects created since `record_rights`, with unfilled placeholders."""
    queue_objects = _array([*TABLES, *SEQUENCES, *FUNCTIONS])
    invokers = (function for function in call_graph.parse(function_files.in_order()) if not function.security_definer)
    calls = sorted({f"{function.name} {called}" for function in invokers for called in function.calls})
    calls += [f"{name} {called}" for name, functions in _CLIENT_CALLS.items() for called in functions]
    calls += [f"{name} note_submission" for name in _FORM_COMMANDS]
    calls += [f"{name} {called}" for name in _CONFIRMED_COMMANDS for called in ("lock_jobs", "job_progress")]
    worker_rights = [
        *(f"table {name} {right.upper()}" for name, access in TABLES.items() for right in access.of("worker")),
        *(f"function {name} EXECUTE" for name, purposes in FUNCTIONS.items() if "worker" in purposes),
    ]
    return _COPY_RIGHTS.format(
        rights=_RIGHTS,
        queue_objects=queue_objects,
        calls=_array(calls),
        reads=_array(f"{name} {table}" for name, tables in _CLIENT_READS.items() for table in tables),
        worker_rights=_array(worker_rights),
        purposes=_array(PURPOSES),
        lookups=_array(LOOKUPS),
    )


def _array(names: Iterable[str]) -> str:
    return "array['" + "', '".join(names) + "']"
