"""The types and limits of streams: the writer for handlers, and the events that readers receive.

Elsewhere: writing (workflows/calls/stream.py); reading (core/client/streams.py); the page for users (docs/streams.md).
"""

from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol

DEFAULT_STREAM_NAME: Final = "main"
"""The name of a stream unless one is given."""
MAX_CHUNK_BYTES: Final = 64 * 1024
MAX_TRY_BYTES: Final = 64 * 1024 * 1024
"""The limit for one attempt of a step. Writing never blocks, so this much may be buffered in memory."""
STREAM_RETENTION_HOURS: Final = 24
"""For how long the streams of a done job can be read."""


class StreamWriter(Protocol):
    """The writer that `job.stream()` returns. It is valid for one attempt of one step."""

    def write(self, chunk: object, /) -> None:
        """Append a JSON-serializable value to the stream. This never blocks, and can be called from any thread.

        Raises:
            InvalidStep: The chunk is not JSON-serializable, or exceeds a size limit. The job becomes dead.
            RuntimeError: The step's attempt has already finished.
        """
        ...


@dataclass(frozen=True, slots=True)
class Chunk:
    """A stream event that carries a value written by a step.

    Attributes:
        offset: The event's position in the stream. To resume reading after this event, pass it to `stream_of` as
            `after`.
        part: An id that is shared by all chunks from one attempt of a step.
        value: The value, as plain JSON data.
    """

    offset: int
    part: int
    value: Any


@dataclass(frozen=True, slots=True)
class PartKept:
    """A stream event: the step that wrote `part` has been recorded, so a crash or automatic retry cannot repeat it.

    Attributes:
        offset, part: As in `Chunk`.
    """

    offset: int
    part: int


@dataclass(frozen=True, slots=True)
class TakenBack:
    """A stream event: the attempt that wrote `part` was retracted. Discard that part's chunks.

    Attributes:
        offset, part: As in `Chunk`.
    """

    offset: int
    part: int


@dataclass(frozen=True, slots=True)
class StreamEnd:
    """A stream event: the job has finished.

    If a dead or cancelled job is retried, its stream continues after `offset`.

    Attributes:
        offset: As in `Chunk`.
        status: The job's final status.
    """

    offset: int
    status: Literal["done", "dead", "cancelled"]


StreamEvent = Chunk | PartKept | TakenBack | StreamEnd
