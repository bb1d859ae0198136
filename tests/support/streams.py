"""Writes a job's stream with a worker's statements, and reads it as a client does."""

import json
from contextlib import suppress

from supervisor import Chunk, TakenBack, enqueue, stream_of
from supervisor.core import adapters
from supervisor.core.db.queries.streams import StreamChange, write_streams
from supervisor.workflows.queries.steps import StepNote, StoredStep
from tests.support.queue import Holder, store_steps_sync


class Screen:
    """What a client shows. It reads what is there, and goes on from its offset the next time."""

    def __init__(self, conn, job, name="main"):
        self._source = conn, job, name
        self.offset = 0
        self.chunks = []
        self.events = []

    def take(self, event):
        self.events.append(event)
        self.offset = event.offset
        if isinstance(event, Chunk):
            self.chunks.append(event)
        elif isinstance(event, TakenBack):
            self.chunks = [one for one in self.chunks if one.part != event.part]

    @property
    def text(self):
        return "".join(one.value for one in self.chunks)

    def read(self):
        with suppress(TimeoutError):
            for event in stream_of(*self._source, after=self.offset, timeout=0):
                self.take(event)
        return self.text


class Writer:
    """A run that the test drives by the statements of a worker."""

    def __init__(self, db):
        self.id = enqueue(db.connect(), "k").id
        self.holder = Holder(db)
        [self.job] = self.holder.claim().jobs

    def write(self, *changes):
        operation = write_streams("supervisor", self.holder.session, self.id, self.job.token, changes)
        return adapters.of(self.holder.conn).run(operation)

    def done(self, name):
        note = StepNote(self.id, self.job.token, StoredStep(name, 1, 1, "step", "done", "null", 0), ran_s=0.0)
        store_steps_sync(self.holder.conn, "supervisor", self.holder.session, [note])


def chunks(nth, step, words, before=0):
    return [StreamChange("chunks", nth, "main", step, 1, at, json.dumps(one)) for at, one in enumerate(words, before)]
