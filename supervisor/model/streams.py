"""What a handler writes to a stream, and what readers get.

Elsewhere: writing (durable/calls/stream.py); reading (client/streams.py); the page for users (docs/streams.md).
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal, Protocol, TypeAlias

MAIN: Final = "main"
"""The name of a stream unless one is given."""
MAX_CHUNK_BYTES: Final = 64 * 1024
MAX_TRY_BYTES: Final = 64 * 1024 * 1024
"""What one try of a step may write. Writing never waits, so all of it may be in memory."""
KEPT_HOURS: Final = 24
"""For how long the streams of a done job can be read."""


class StreamWriter(Protocol):
    """Writes to one stream for one try of a step."""

    def write(self, chunk: object, /) -> None:
        """Add *chunk*, which is anything with a JSON form. This never waits, and any thread may call it.

        Raises:
            InvalidStep: It has no JSON form, or is past a limit. The job is dead.
            RuntimeError: The try has ended.
        """
        ...


@dataclass(frozen=True, slots=True)
class Chunk:
    """Something that a step has written.

    Attributes:
        offset: Its place in the stream. To go on reading behind an event, give its offset as `after`.
        part: The same for all chunks of one try of a step.
        value: As plain JSON.
    """

    offset: int
    part: int
    value: Any


@dataclass(frozen=True, slots=True)
class PartKept:
    """The step that has written *part* is stored. The part is complete, and no crash or retry repeats it.

    Attributes:
        offset, part: As in a Chunk.
    """

    offset: int
    part: int


@dataclass(frozen=True, slots=True)
class TakenBack:
    """The try that has written *part* does not count. Remove the chunks of this part.

    Attributes:
        offset, part: As in a Chunk.
    """

    offset: int
    part: int


@dataclass(frozen=True, slots=True)
class StreamEnd:
    """The job has ended. If it is dead or cancelled, a retry goes on behind *offset*.

    Attributes:
        offset: As in a Chunk.
        status: How the job has ended.
    """

    offset: int
    status: Literal["done", "dead", "cancelled"]


StreamEvent: TypeAlias = Chunk | PartKept | TakenBack | StreamEnd
