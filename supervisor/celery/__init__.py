"""Runs a Celery application on pg-supervisor.

    broker_transport = "supervisor.celery:Transport"
    result_backend = "supervisor.celery:Backend"
    supervisor run --celery proj.celery:app

    task.delay() --transport.py, sending.py--> a job (message.py) --handlers.py, running.py--> Celery's own tracer
    AsyncResult, chords --backend.py--> store.py            schedules --beat.py--> task.apply_async()

After this package was imported, the broker address `supervisor://` names the transport too.

Always true: nothing of Celery is replaced. What Celery does not document as an extension point is in internals.py.

Elsewhere: what has no meaning here (check.py); the page for users (docs/from-celery.md).
"""

from celery import signals

from supervisor.celery import beat_command, hiding, internals
from supervisor.celery.backend import Backend
from supervisor.celery.database import commit_with
from supervisor.celery.transport import Transport, before_connect

__all__ = ["Backend", "Transport", "commit_with"]

internals.register_transport("supervisor", "supervisor.celery:Transport")
internals.connect_first(signals.before_task_publish, hiding.note_arguments)
signals.beat_init.connect(beat_command.on_beat_init)
before_connect.add(beat_command.on_connect)
