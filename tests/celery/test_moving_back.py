"""After a finished move, the transport option `queues = []` moves an application back to its old broker."""

import subprocess
import sys

import pytest

from bench.tools.redis_server import redis_server
from tests.celery import shop
from tests.celery.helpers import APP, PATIENCE_S, plant
from tests.support import tools
from tests.support.service import ROOT, Service


@pytest.mark.slow
def test_a_celery_worker_continues_the_chord_that_a_supervisor_has_begun(db, service):
    tools.require("redis-server", "redis-server")
    result = (shop.group(shop.add.s(1, 2), shop.add.s(3, 4)) | shop.total.s()).delay()
    with redis_server() as port:
        old = {"broker_url": f"redis://127.0.0.1:{port}"}
        service(**plant("", settings={**old, "broker_transport_options": {"queues": []}}))
        env = Service(db, **plant("", settings={**old, "broker_transport": None})).env_of("run")
        words = [sys.executable, "-m", "celery", "-A", APP, "worker", "--pool", "solo", "--without-mingle"]
        with subprocess.Popen(words, cwd=ROOT, env=env) as worker:
            try:
                assert result.get(timeout=PATIENCE_S) == 10
            finally:
                worker.kill()
    assert db.rows("select kind from supervisor.jobs") == [("add",), ("add",)]
