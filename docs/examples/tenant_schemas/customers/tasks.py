import asyncio
from collections.abc import Iterator
from contextlib import suppress

from django.db import connection
from django_tenants.utils import schema_context
from supervisor import Cancel, Job, middleware, on_enqueue


@on_enqueue
def of_tenant() -> dict[str, str]:
    return {"schema": connection.schema_name}


@middleware
def in_tenant(job: Job) -> Iterator[None]:
    with suppress(RuntimeError):  # raised in a synchronous task, which has no event loop
        asyncio.get_running_loop()
        raise Cancel("an async task queries in another thread, without this schema: use a synchronous task")
    with schema_context(job.headers.get("schema", "public")):
        yield
