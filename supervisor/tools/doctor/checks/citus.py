"""Checks of a queue on a Citus server. Without Citus they report nothing (docs/shards.md)."""

from collections import Counter
from collections.abc import Iterable

from supervisor.core.db.queries.citus import CitusFacts, describe_managed_tables
from supervisor.core.db.schema.citus import MANAGED_REMEDY
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, problem, warning


async def cluster(context: Context) -> Iterable[Verdict]:
    """Finds the set-ups in which Citus stops jobs, or lets a job and its rows commit apart."""
    facts = await context.db.citus()
    if facts is None:
        return []
    if facts.managed_tables:
        return [problem(describe_managed_tables(facts, context.schema), MANAGED_REMEDY)]
    if (await context.db.installed()).version is None:
        return await _check_without_queue(context, facts)
    verdicts = [
        warning(
            f"table {table} has a foreign key to the queue. If it also gets a foreign key to a reference table, Citus "
            "permanently takes over the queue's table, and no job can finish after that",
            f"`alter table {table} drop constraint {key}`",
        )
        for table, key in await context.db.citus_foreign_keys()
    ]
    if facts.node_role == "coordinator":
        verdicts += await _check_coordinator(context, facts)
    elif facts.node_role == "node":
        verdicts += await _check_node(context)
    else:
        verdicts.append(
            note("this Citus server is not part of a cluster yet", "after it joins a cluster, run `supervisor migrate`")
        )
    return verdicts or [ok(f"the queue is local to this Citus {facts.node_role}")]


async def _check_without_queue(context: Context, facts: CitusFacts) -> list[Verdict]:
    if facts.node_role != "node":
        return []
    message = "this Citus node has no queue, and it cannot enqueue jobs in a queue on the coordinator"
    if await context.db.citus_copied_function_count():
        return [
            problem(
                f"{message}. Schema {context.schema} only holds copies of that queue's functions",
                "connect to the coordinator, or give the nodes queues of their own under another SUPERVISOR_SCHEMA",
            )
        ]
    return [problem(message, "connect to the coordinator, or give this node a queue of its own: `supervisor migrate`")]


async def _check_coordinator(context: Context, facts: CitusFacts) -> list[Verdict]:
    verdicts = []
    if facts.commits_in_one_phase:
        verdicts.append(
            problem(
                "this Citus coordinator commits a node's rows before the queue's: a crash can lose a job, or repeat "
                "what job.transaction() has written",
                "`supervisor migrate`",
            )
        )
    if facts.other_server_count:
        verdicts.append(
            warning(
                "the queue is on a Citus coordinator: after a node fails, a job can run before its rows on that node "
                "are visible",
                "make handlers raise an error if a row is missing, or give each node a queue of its own "
                "(docs/shards.md)",
            )
        )
    if copies := await context.db.citus_copied_function_count():
        verdicts.append(
            note(
                f"Citus has copied {copies} functions of schema {context.schema} to the nodes",
                "queues on the nodes need another SUPERVISOR_SCHEMA",
            )
        )
    return verdicts


async def _check_node(context: Context) -> list[Verdict]:
    verdicts = []
    for server, answered, sessions in await context.db.citus_cross_node_sessions():
        if not answered:
            verdicts.append(note(f"Citus server {server} did not say whether sessions of this node use its rows"))
        elif sessions:
            names = ", ".join(f"{n} of {name or 'no name'}" for name, n in Counter(sessions).most_common(5))
            verdicts.append(
                warning(
                    f"sessions of this node have used rows on {server} ({names}). If they enqueue or run jobs, they "
                    "are on the wrong node: a crash can lose a job, or repeat what job.transaction() has written",
                    "connect to the node that node_of() returns, and drain a tenant before its shard moves",
                )
            )
    return verdicts
