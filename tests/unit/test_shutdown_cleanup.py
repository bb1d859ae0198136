"""The last statements of a shutdown, in virtual time: they share one deadline, and jobs that are left are reported."""

import asyncio
import time

import pytest

from supervisor.core.runtime.stop_budget import CLOSE_CONNECTIONS_S, SETTLE_S
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.shutdown_cleanup import ShutdownCleanup
from tests.support.virtual_time import in_virtual_time


class Silent:
    async def close(self):
        await asyncio.Event().wait()


async def recovered(timeout_s):
    return True


async def not_recovered(timeout_s):
    await asyncio.sleep(timeout_s)
    return False


@pytest.mark.parametrize("recoveries", [recovered, not_recovered])
@in_virtual_time
async def test_a_silent_database_is_waited_for_once_however_many_statements_remain(recoveries):
    cleanup, began = ShutdownCleanup(30), time.monotonic()
    cleanup.begin(began)
    assert not await cleanup.requeue_jobs(recoveries, Silent().close)
    cleanup.begin(time.monotonic())
    for _ in range(3):
        await cleanup.send("parent.row_left", Silent().close, "left it")
    await cleanup.close_connections([Silent(), Silent()])
    assert SETTLE_S <= time.monotonic() - began <= SETTLE_S + CLOSE_CONNECTIONS_S


@pytest.mark.parametrize(("unsure", "sent", "succeeds"), [(True, 2, True), (False, 1, False)])
@in_virtual_time
async def test_a_statement_is_sent_again_if_its_connection_broke_but_not_if_none_can_be_opened(unsure, sent, succeeds):
    calls = []

    async def release():
        calls.append(1)
        if len(calls) == 1:
            raise DatabaseUnavailable("reset", unsure=unsure)

    cleanup = ShutdownCleanup(30)
    cleanup.begin(time.monotonic())
    assert await cleanup.requeue_jobs(recovered, release) is succeeds
    assert len(calls) == sent
