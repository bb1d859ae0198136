"""Check of the outbox: whether relays publish its events, and which events could not be published."""

from collections.abc import Iterable

from supervisor.core.runtime.formatting import count, count_with_noun, format_duration
from supervisor.tools.doctor.context import Context
from supervisor.tools.doctor.report import Verdict, ok, problem, warning


async def outbox(context: Context) -> Iterable[Verdict]:
    """Finds missing relays, unreachable brokers, parts without a relay, late events, and parked events.

    Events can be parked in both directions: to a broker, and from one.
    """
    state = await context.db.outbox()
    limits = context.limits
    verdicts = []
    connector = await context.db.debezium()
    by_debezium = connector is not None and connector.used  # then the check debezium explains waiting events
    oldest_s = state.oldest_s or 0.0
    pending = count_with_noun(state.pending, "event waits", "events wait")
    if state.pending and not state.relays and not by_debezium:
        verdicts.append(
            problem(
                f"{pending} to be published, the oldest for {format_duration(oldest_s)}, and no relay runs",
                "set SUPERVISOR_OUTBOX_URL for a supervisor, or start a relay: `supervisor relay`",
            )
        )
    elif state.down:
        verdicts.append(
            problem(
                f"{count(state.down)} of {count(state.relays)} relays cannot reach their broker; {pending}",
                "see their errors: `supervisor outbox status`",
            )
        )
    elif state.unled and state.pending and not by_debezium:
        verdicts.append(
            warning(
                f"{state.unled} of the outbox's 64 partitions have no relay at this moment",
                "check again in a few seconds; if they still have none, see the relays' logs and "
                "`supervisor outbox status`",
            )
        )
    elif state.pending and oldest_s > limits.waited_s and not state.parked:
        verdicts.append(
            warning(
                f"{pending} to be published, the oldest for {format_duration(oldest_s)}",
                "see whether the relay keeps up, and whether it has errors: `supervisor outbox status`",
            )
        )
    if state.parked:
        verdicts.append(
            problem(
                f"{count_with_noun(state.parked, 'event was', 'events were')} "
                "rejected by the broker and parked, the oldest "
                f"for {format_duration(state.parked_oldest_s)}; later events with the same keys wait if "
                "SUPERVISOR_OUTBOX_AFTER_PARKING is hold",
                "see why: `supervisor outbox list`; then `supervisor outbox replay --all`, or drop them",
            )
        )
    if state.inbox_parked:
        verdicts.append(
            warning(
                f"{count_with_noun(state.inbox_parked, 'event', 'events')} from a broker could not be turned into jobs",
                f"see why: `select topic, event_id, reason from {context.settings.schema_}.inbox_parked`; "
                "to replay them, see docs/outbox.md#change-a-subscription",
            )
        )
    relays = "no relay runs" if not state.relays else count_with_noun(state.relays, "relay runs", "relays run")
    return verdicts or [ok(f"{pending} to be published, none is parked; {relays}")]
