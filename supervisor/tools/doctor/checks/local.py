"""Checks of the settings and of this machine. They need no database."""

from collections.abc import Iterable

from supervisor.core.patches import declared
from supervisor.core.runtime import stop_budget
from supervisor.core.runtime.formatting import format_duration
from supervisor.core.runtime.platform.cgroup import memory_limit_mb
from supervisor.core.settings import unknown_variables
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, note, ok, warning


async def settings(context: Context) -> Iterable[Verdict]:
    """Finds misspelt names, and settings that do not fit together although the service starts with them."""
    config = context.settings
    verdicts = [warning(line, "correct its name, or unset it") for line in unknown_variables()]
    if config.statement_timeout_s > config.lease_s:
        verdicts.append(
            warning(
                f"a statement may take {config.statement_timeout_s:g} s and a lease lasts {config.lease_s:g} s: "
                "a result may arrive after the lease has expired, and then the job runs twice",
                f"set SUPERVISOR_STATEMENT_TIMEOUT_S to {config.lease_s / 2:g} or raise SUPERVISOR_LEASE_S",
            )
        )
    if config.retry_cap_s > config.keep_dead_days * 86400:
        verdicts.append(
            note(
                f"retries may be {format_duration(config.retry_cap_s)} apart, longer than dead jobs are kept "
                f"({config.keep_dead_days} d)",
                "lower SUPERVISOR_RETRY_CAP_S if you did not intend that",
            )
        )
    if config.database_url is None:
        verdicts.append(
            note(
                "SUPERVISOR_DATABASE_URL is not set: the supervisor uses the embedded PostgreSQL, which is meant for "
                "development",
                "set SUPERVISOR_DATABASE_URL in production",
            )
        )
    if not config.wake:
        verdicts.append(
            note(
                f"SUPERVISOR_WAKE is off: a new job may wait {config.poll_without_listen_s:g} s before it starts",
                "set SUPERVISOR_WAKE=true so that jobs start within milliseconds",
            )
        )
    return verdicts or [ok("the settings are consistent")]


async def drain(context: Context) -> Iterable[Verdict]:
    """Checks that the platform's grace period is long enough for a drain."""
    config = context.settings
    needed_s = stop_budget.needed_s(config.drain_timeout_s)
    if config.termination_grace_s is None:
        return [
            note(
                f"stopping the supervisor may take {needed_s:g} s, of which the drain takes {config.drain_timeout_s:g} "
                "s. The platform's grace period is not known here",
                "set SUPERVISOR_TERMINATION_GRACE_S to the platform's grace period, which must be at least "
                f"{needed_s:g}",
            )
        ]
    if shortage := stop_budget.grace_problem_and_remedy(config.drain_timeout_s, config.termination_grace_s):
        return [warning(*shortage)]
    return [ok(f"the platform waits {config.termination_grace_s:g} s, and stopping takes at most {needed_s:g} s")]


async def memory(context: Context) -> Iterable[Verdict]:
    """Checks that the memory that the workers may use fits into the limit of this container."""
    config = context.settings
    limit = memory_limit_mb(context.cgroup)
    if limit is None:
        return [ok("no memory limit is set for this container")]
    if config.max_rss_mb is None:
        return [
            note(
                f"this container may use {limit} MiB, and SUPERVISOR_MAX_RSS_MB is not set: the kernel kills a worker "
                "that leaks memory, which counts as a crash of the job that it is running",
                f"set SUPERVISOR_MAX_RSS_MB to at most {max(1, limit // (config.processes + 1))}",
            )
        ]
    growth = config.max_rss_mb * config.processes
    if growth >= limit:
        return [
            warning(
                f"{config.processes} workers may each grow by {config.max_rss_mb} MiB, {growth} MiB in all, and this "
                f"container may use {limit} MiB: the kernel kills a worker before the supervisor recycles it",
                f"set SUPERVISOR_MAX_RSS_MB to at most {max(1, limit // (config.processes + 1))}, lower "
                "SUPERVISOR_PROCESSES, or raise the container's memory limit",
            )
        ]
    return [ok(f"{config.processes} workers may grow by {growth} MiB in all, of {limit} MiB")]


async def patches(context: Context) -> Iterable[Verdict]:
    """Shows which patches are switched on."""
    off_names = [name for name in declared() if {name, "all"} & set(context.settings.patches_off)]
    verdicts = [
        ok(f"on, where they are needed: {', '.join(name for name in declared() if name not in off_names) or 'none'}")
    ]
    if off_names:
        remedy = "docs/reference/patches.md explains the effect of turning them off"
        verdicts.append(note(f"off: {', '.join(off_names)}", remedy))
    return verdicts
