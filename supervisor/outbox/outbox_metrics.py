"""The state of the outbox as gauges of /metrics. Services, and relays or consumers that run alone, show them.

Elsewhere: the state (outbox/queries/operator.py); what the gauges mean (core/metrics/gauges.py).
"""

from supervisor.core.metrics.gauges import GaugeValues
from supervisor.outbox.queries.operator import OutboxState


def outbox_gauges(state: OutboxState) -> GaugeValues:
    """The gauges of the outbox and the inbox."""
    return {
        "outbox_pending": {(): state.pending},
        "outbox_oldest_seconds": {(): max(0.0, state.oldest_s or 0.0)},
        "outbox_retrying": {(): state.retrying},
        "outbox_parked": {(): state.parked},
        "outbox_unled_parts": {(): state.unled},
        "outbox_relays": {("up",): state.relays - state.down, ("down",): state.down},
        "inbox_parked": {(): state.inbox_parked},
    }
