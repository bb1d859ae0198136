"""A job's states. TRANSITIONS decides the arrows and their events; this file has only places and words."""

from typing import Final

from supervisor.core.model.transitions import TRANSITIONS, JobEvent, Status
from tests.pictures import svg

_BOXES: Final = {
    Status.QUEUED: ((100, 210), "amber"),
    Status.RUNNING: ((530, 210), "blue"),
    Status.DONE: ((810, 210), "green"),
    Status.DEAD: ((530, 56), "red"),
    Status.CANCELLED: ((530, 440), "grey"),
}
# The points of each arrow, and where its text begins.
_ARROWS: Final = {
    (Status.QUEUED, Status.RUNNING): ([(165, 197), (465, 197)], (205, 188)),
    (Status.RUNNING, Status.QUEUED): ([(465, 223), (165, 223)], (205, 244)),
    (Status.RUNNING, Status.DONE): ([(595, 210), (745, 210)], (606, 201)),
    (Status.RUNNING, Status.DEAD): ([(530, 182), (530, 84)], (542, 112)),
    (Status.RUNNING, Status.CANCELLED): ([(530, 238), (530, 412)], (542, 320)),
    (Status.QUEUED, Status.CANCELLED): ([(120, 238), (120, 427), (465, 427)], (205, 399)),
    (Status.CANCELLED, Status.QUEUED): ([(465, 453), (80, 453), (80, 238)], (205, 473)),
    (Status.DEAD, Status.QUEUED): ([(465, 56), (100, 56), (100, 182)], (205, 47)),
}
_WORDS: Final = {
    "a worker claims it": "claim",
    "handler returns": "done",
    "it fails, and has attempts left": "failed",
    "it snoozes, or waits in a step": "snoozed waiting",
    "a dependency is unavailable": "unavailable held",
    "its worker stops or dies": "released interrupted crashed suspect reaped reaped_suspect",
    "the worker has no handler for it": "unknown",
    "its last attempt fails, or a retry cannot help": "exhausted dead",
    "it has crashed too often": "crashed_out suspect_out reaped_out",
    "no worker has had a handler for too long": "unknown_out",
    "you cancel it": "cancel",
    "its handler rejects it": "rejected",
    "it expires before it starts": "expired",
    "you retry it": "retry",
}


def draw() -> str:
    """The diagram. A status, an event or a move that this file does not know raises KeyError."""
    words_of = {JobEvent(event): words for words, events in _WORDS.items() for event in events.split()}
    moves: dict[tuple[Status, Status], set[str]] = {}
    for (start, event), move in TRANSITIONS.items():
        moves.setdefault((start, move.to), set()).add(words_of[event])
    parts = [svg.box(_BOXES[status][0], (130, 56), _BOXES[status][1], status) for status in Status]
    for ends, causes in moves.items():
        points, at = _ARROWS[ends]
        parts += [svg.line(points), svg.text(at, [words for words in _WORDS if words in causes])]
    return svg.document("The states of a job", 900, 500, parts)
