"""Answers the request of a browser's EventSource for a stream.

    no id, or that of an event --> 200: the next events, for a few seconds --> the browser asks again
    an id that the stream lacks --> 200: `reset`                           --> the browser asks from the start
    the id of `end`             --> 204                                    --> the browser stops

Always true: a response ends by itself, so a web server that waits for its responses can stop.

Elsewhere: reading (streams.py); the page for users (docs/streams.md).
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from supervisor.client import streams
from supervisor.client.results import seconds_of
from supervisor.db.queries.streams import checksum
from supervisor.errors import InvalidJob
from supervisor.model.job_options import Enqueued
from supervisor.model.streams import MAIN, StreamEnd, StreamEvent

if TYPE_CHECKING:
    from supervisor.model.connections import AsyncSource, SyncSource

_HEADERS: Final = {"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"}
_RETRY: Final = "retry: 250\n"  # milliseconds between two responses
_ID: Final = re.compile(r"([0-9]{1,18})(?:-([0-9a-f]{8}))?")
_END: Final = "end"
_RESET: Final = "id: 0\nevent: reset\ndata: {}\n\n"


class EventResponse(NamedTuple):
    """What to answer, in the order in which Starlette's `StreamingResponse` and Flask's `Response` take it.

    Attributes:
        body: Yields texts. It is an async generator if the source is async.
        status: 200, or 204 if the browser has got the end.
        headers: The content type, and what keeps proxies from caching or holding back the events.
    """

    body: Any
    status: int
    headers: dict[str, str]


def event_response(
    source: SyncSource | AsyncSource,
    job: Enqueued | int,
    name: str = MAIN,
    *,
    last_event_id: str | None = None,
    open_for: float | timedelta = 5.0,
    schema: str | None = None,
) -> EventResponse:
    """Answer a browser's `EventSource` with the stream *name* of *job*. Do not await this call.

    The events are those of `server_sent_events`, and `reset`: the page must forget its chunks, and gets the stream from
    its start. That happens if the stream lacks the page's last event, or has another one in its place, as after a
    failover that has lost commits. The lost chunks do not come back.

    After `end` the browser stops. To read a job that was retried since, open a new `EventSource`.

    With Django, return `StreamingHttpResponse(body, status=status, headers=headers)`.

    Args:
        source, job, name, schema: As for `stream_of`.
        last_event_id: The request's header Last-Event-ID.
        open_for: The response ends after so many seconds, and the browser goes on a quarter of a second later. Keep it
            below the time that your web server gets to stop. A client that does not read can hold a response for
            longer: limit that in the server, as by uvicorn's `--timeout-graceful-shutdown`.

    Raises:
        InvalidJob: A value is bad; the error names the field.
    """
    if not (seconds := seconds_of(open_for)):
        raise InvalidJob("open_for", "must be more than 0 seconds")
    place = _ID.fullmatch(last_event_id or "0")
    reader = streams.reader_of(job, name, int(place[1]) if place else 0, schema)

    def missing(error: Exception) -> list[str]:
        return [_RESET if isinstance(error, InvalidJob) else streams.missing_text(reader, error, _END)]

    waits: Iterator[float] = iter(())
    if last_event_id == _END:
        status, first = 204, []
    elif place is None:
        status, first = 200, [_RETRY + _RESET]
    else:
        # By the standard, an empty line before the first id of a response makes the browser forget its place.
        status, first, waits = 200, [f"{_RETRY}id: {place[0]}\n\n"], _waits(seconds)
        reader.verify(place[2])
    return EventResponse(streams.read(source, reader, waits, _as_text, missing, first), status, dict(_HEADERS))


def _waits(seconds: float) -> Iterator[float]:
    """How long each read may wait, until *seconds* have passed."""
    deadline = time.monotonic() + seconds
    while seconds > 0:
        yield streams.quiet_s(seconds)
        seconds = deadline - time.monotonic()


def _as_text(events: list[StreamEvent]) -> list[str]:
    return streams.as_text(events, lambda one: _END if isinstance(one, StreamEnd) else f"{one.offset}-{checksum(one)}")
