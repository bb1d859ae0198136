"""Stands in for `channel.client`, with which applications on Redis monitor their queues."""

from typing import Any, Final, NoReturn

from kombu.utils.encoding import bytes_to_str

from supervisor.celery import database, queues, store
from supervisor.errors import SchemaMissing

OWN_CLIENT_HINT: Final = "For your own data and locks in Redis, create a client with `redis.Redis.from_url(...)`"
LIST_TASKS_HINT: Final = (
    "To list the waiting tasks, use `supervisor.list_jobs` or `supervisor jobs list --status queued`"
)
_REPLACEMENTS: Final = {
    "lrange lindex": LIST_TASKS_HINT,
    "lrem lpop rpop": "To remove a task, call `app.control.revoke(task_id)`",
    "lpush rpush": "To send a task, call `app.send_task(name)`",
    "delete ltrim flushdb flushall": "To empty a queue, call `channel.queue_purge(name)`",
    "keys scan scan_iter exists type": "To list the queues, call `app.control.inspect().active_queues()`",
    "hlen hgetall hvals hscan_iter zcard zrange": (
        "For unacknowledged tasks, call `active()`, `reserved()` or `scheduled()` of `app.control.inspect()`"
    ),
}
_COUNT_TASKS: Final = "To count the waiting tasks, call `llen(name)` or `channel.queue_declare(name, passive=True)`"


class RedisStandIn:
    """Answers `llen` and `ping` for *transport*. Any other command raises an error that names its replacement."""

    def __init__(self, transport: Any) -> None:
        self._transport = transport

    def llen(self, name: str | bytes) -> int:
        """How many tasks wait in the queue *name*, of any priority. Redis's further list for each priority is empty."""
        if not self._transport.has_moved(queue := bytes_to_str(name)):
            return int(self._transport.old.redis_client().llen(queue))
        with database.translate_errors():
            try:
                return queues.length(queue)
            except SchemaMissing:  # Django runs its system checks before the migration that creates the queue
                return 0

    def ping(self) -> bool:
        """Return True if the database answers. Raises kombu's OperationalError otherwise."""
        with database.translate_errors():
            store.execute("celery_ping")
        return True

    def __getattr__(self, name: str) -> NoReturn:
        remedy = next((text for names, text in _REPLACEMENTS.items() if name in names.split()), _COUNT_TASKS)
        raise AttributeError(
            f"`channel.client.{name}` is not available, because the tasks are in PostgreSQL. "
            f"{remedy}. {OWN_CLIENT_HINT}"
        )
