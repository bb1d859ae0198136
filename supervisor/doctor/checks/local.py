"""Checks of the settings and of this machine. They need no database."""

from collections.abc import Iterable

from supervisor.doctor.context import Context
from supervisor.doctor.report import Verdict, note, ok, warning
from supervisor.patches import declared
from supervisor.runtime import stop_budget
from supervisor.runtime.formatting import length
from supervisor.runtime.platform.cgroup import memory_limit_mb
from supervisor.settings import unknown_variables


async def settings(context: Context) -> Iterable[Verdict]:
    """Finds misspelt names, and settings that do not fit together although the service starts with them."""
    chosen = context.settings
    found = [warning(line, "correct its name, or unset it") for line in unknown_variables()]
    found += [warning(line, "correct this setting") for line in chosen.odd_lists()]
    if chosen.statement_timeout_s > chosen.lease_s:
        found.append(
            warning(
                f"a statement may take {chosen.statement_timeout_s:g} s and a lease lasts {chosen.lease_s:g} s: "
                "a result may arrive after the lease has expired, and then the job runs twice",
                f"set SUPERVISOR_STATEMENT_TIMEOUT_S to {chosen.lease_s / 2:g} or raise SUPERVISOR_LEASE_S",
            )
        )
    if chosen.retry_cap_s > chosen.keep_dead_days * 86400:
        found.append(
            note(
                f"retries may be {length(chosen.retry_cap_s)} apart, longer than dead jobs are kept "
                f"({chosen.keep_dead_days} d)",
                "lower SUPERVISOR_RETRY_CAP_S if you did not intend that",
            )
        )
    if chosen.database_url is None:
        found.append(
            note(
                "SUPERVISOR_DATABASE_URL is not set: the supervisor uses the embedded PostgreSQL, which is meant for "
                "development",
                "set SUPERVISOR_DATABASE_URL in production",
            )
        )
    if not chosen.wake:
        found.append(
            note(
                f"SUPERVISOR_WAKE is off: a new job may wait {chosen.poll_without_listen_s:g} s before it starts",
                "set SUPERVISOR_WAKE=true so that jobs start within milliseconds",
            )
        )
    return found or [ok("the settings are consistent")]


async def drain(context: Context) -> Iterable[Verdict]:
    """Checks that the platform's grace period is long enough for a drain."""
    chosen = context.settings
    needed = stop_budget.needed_s(chosen.drain_timeout_s)
    if chosen.termination_grace_s is None:
        return [
            note(
                f"stopping the supervisor may take {needed:g} s, of which the drain takes {chosen.drain_timeout_s:g} "
                "s. The platform's grace period is not known here",
                f"set SUPERVISOR_TERMINATION_GRACE_S to the platform's grace period, which must be at least {needed:g}",
            )
        ]
    if short := stop_budget.shortage_and_remedy(chosen.drain_timeout_s, chosen.termination_grace_s):
        return [warning(*short)]
    return [ok(f"the platform waits {chosen.termination_grace_s:g} s, and stopping takes at most {needed:g} s")]


async def memory(context: Context) -> Iterable[Verdict]:
    """Checks that the memory that the workers may use fits into the limit of this container."""
    chosen, limit = context.settings, memory_limit_mb(context.cgroup)
    if limit is None:
        return [ok("no memory limit is set for this container")]
    if chosen.max_rss_mb is None:
        return [
            note(
                f"this container may use {limit} MiB, and SUPERVISOR_MAX_RSS_MB is not set: the kernel kills a worker "
                "that leaks memory, which counts as a crash of the job that it is running",
                f"set SUPERVISOR_MAX_RSS_MB to at most {max(1, limit // (chosen.processes + 1))}",
            )
        ]
    growth = chosen.max_rss_mb * chosen.processes
    if growth >= limit:
        return [
            warning(
                f"{chosen.processes} workers may each grow by {chosen.max_rss_mb} MiB, {growth} MiB in all, and this "
                f"container may use {limit} MiB: the kernel kills a worker before the supervisor recycles it",
                f"set SUPERVISOR_MAX_RSS_MB to at most {max(1, limit // (chosen.processes + 1))}, lower "
                "SUPERVISOR_PROCESSES, or raise the container's memory limit",
            )
        ]
    return [ok(f"{chosen.processes} workers may grow by {growth} MiB in all, of {limit} MiB")]


async def patches(context: Context) -> Iterable[Verdict]:
    """Shows which patches are switched on."""
    off = [name for name in declared() if {name, "all"} & set(context.settings.patches_off)]
    found = [ok(f"on, where they are needed: {', '.join(name for name in declared() if name not in off) or 'none'}")]
    return (
        [*found, note(f"off: {', '.join(off)}", "docs/patches.md explains the effect of turning them off")]
        if off
        else found
    )
