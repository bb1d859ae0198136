"""The web process of the application, with the Python and the Celery under test. It answers calls on its stdin."""

import json
import sys

from tests.celery.compare.application import app

REPLY_S = 60


def send(task, task_id, errback=False, **options):
    app.tasks[task].apply_async(task_id=task_id, link_error=app.signature("errback") if errback else None, **options)


def outcome(task_id):
    """The state of a task, with the class of its error if it has failed."""
    meta = app.backend.get_task_meta(task_id, cache=False)
    return f"FAILURE {type(meta['result']).__name__}" if meta["status"] == "FAILURE" else meta["status"]


def result(task_id):
    return app.AsyncResult(task_id).get(timeout=REPLY_S)


def revoke(task_id, **options):
    app.control.revoke(task_id, reply=True, limit=1, timeout=REPLY_S, **options)


def inspect(question, *arguments, timeout=REPLY_S):
    return getattr(app.control.inspect(timeout=timeout, limit=1), question)(*arguments)


def purge():
    return app.control.purge()


if __name__ == "__main__":
    for line in sys.stdin:
        function, arguments, options = json.loads(line)
        print(json.dumps(globals()[function](*arguments, **options), default=str), flush=True)
