"""Batch handlers for many tenants. Each call records the tenant of each of its items."""

import time

from supervisor import Batch, handler
from tests.support.handlers import record

SIZE = 32


def _declare(kind: str, **options) -> None:
    @handler(kind, batch=SIZE, **options)
    def embed(items: Batch[dict[str, int]]) -> None:
        record(items.jobs[0], " ".join(str(item["tenant"]) for item in items))
        time.sleep(0.02)


_declare("embed.shared", batch_by="tenant")
_declare("embed.isolated", batch_by="tenant", isolated="reuse", max_processes=1)
_declare("embed.inherited")
