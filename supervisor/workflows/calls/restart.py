"""Prepares `job.restart`.

A run that was told to stop restarts in order to hand on its remaining work. If it has no steps, the next run continues
the same work, so it keeps the idempotency keys and the arguments that the call omits. Any other restart begins new
work, with new keys.

Always true: a stop never lets a restart discard work. The run is interrupted instead if the restart would roll back an
open transaction, or would drop recorded steps that the replay has not reached.

Elsewhere: whether a restart takes effect (core/model/run_policy.py); storing it (workflows/branches/ending.py).
"""

import json
from collections.abc import Mapping
from typing import NamedTuple

from supervisor.core.model.payload import NotedJson
from supervisor.core.model.run_policy import Ending
from supervisor.core.model.steps import ROUND_HEADER, UNSET_HEADER, restart_count_of
from supervisor.errors import InvalidJob
from supervisor.workflows.branches.conductor import Conductor
lazy from supervisor.core.model import unset_fields


class RestartCall(NamedTuple):
    """A call of `job.restart`.

    Attributes:
        payload: The job's new payload, as it is stored.
        headers: The headers to set.
        survives_stop: Whether it may take effect although a request to stop has halted the run.
    """

    payload: str
    headers: dict[str, object]
    ending: Ending
    survives_stop: bool


def prepare(conductor: Conductor, arguments: Mapping[str, object]) -> RestartCall:
    """Return the restart of the run of *conductor* with *arguments*. Raises InvalidJob if they do not fit."""
    run, handler = conductor.run, conductor.run.handler
    assert handler is not None
    journal = conductor.journal if conductor.loaded else None
    was_told = run.was_told
    headers: dict[str, object] = {}
    if was_told and not (journal is not None and (journal.size or journal.past)):
        arguments = handler.signature.with_arguments(run.job.payload, run.job.headers, arguments)
    else:
        headers[ROUND_HEADER] = restart_count_of(run.job.headers) + 1
    job = handler.from_payload(arguments)
    if reason := handler.signature.refusal(json.loads(job.payload_json)):
        raise InvalidJob("arguments", reason)
    if isinstance(job.payload_json, NotedJson):
        headers[UNSET_HEADER] = unset_fields.as_header(job.payload_json.unset)
    is_unchanged = run.stop_reason == "timeout" and handler.signature.is_same_call(run.job.payload, job.payload_json)
    discards_work = run.finishing_conn is not None or (journal is not None and journal.wanted is not None)
    return RestartCall(
        job.sealed().payload_json,
        headers,
        Ending.RESTARTED_UNCHANGED if is_unchanged else Ending.RESTARTED,
        survives_stop=not discards_work and (was_told or not (conductor.tree.others or conductor.running)),
    )
