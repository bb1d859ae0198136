"""The Django guide's deployment in Compose: the example project in its own image, behind gunicorn."""

import itertools
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import pytest

from bench.tools.ports import free_port
from tests.deploy.shipped import ROOT
from tests.deploy.stack import Stack, clean_copy
from tests.support.pages import examples
from tests.support.waiting import wait_slowly

pytestmark = [pytest.mark.deployment, pytest.mark.timeout(1200)]

COMPOSE, DEPLOY = (block.code for block in examples("django.md", __file__))
DATABASE = """
  db:
    image: postgres:18
    environment: {POSTGRES_PASSWORD: secret, POSTGRES_DB: shop}
    healthcheck: {test: pg_isready --host 127.0.0.1, interval: 2s, retries: 60}
"""
FILES = {
    ".env": "PGHOST=db\nPGUSER=postgres\nPGPASSWORD=secret\nDJANGO_SETTINGS_MODULE=mysite.settings\n",
    "mysite/wsgi.py": "from django.core.wsgi import get_wsgi_application\napplication = get_wsgi_application()\n",
    "Dockerfile": """
FROM python:3.15-slim
RUN python -m venv /opt/venv
ENV PATH=/opt/venv/bin:$PATH
COPY pg-supervisor /src
RUN pip install --quiet --no-cache-dir '/src[dashboard]' django gunicorn
WORKDIR /app
COPY manage.py ./
COPY mysite mysite
COPY shop shop
USER 10001
""",
}
TASKS = """
import time
from supervisor.django import task
from .models import Order

@task
def write_receipt({parameters}):
    Order.objects.create(email=email, status={language})
    time.sleep(0.5)
"""
VIEWS = """
from django.db import transaction
from django.http import HttpResponse
from django.views.decorators.csrf import csrf_exempt
from .models import Order
from .tasks import write_receipt

@csrf_exempt
@transaction.atomic
def orders(request):
    email = Order.objects.create(email=request.POST["email"]).email
    write_receipt.enqueue({arguments})
    return HttpResponse()
"""


class Shop(Stack):
    """The project. An order is a row with the status `new`, and its receipt a row with a language as its status."""

    def conninfo(self) -> str:
        return f"postgresql://postgres:secret@{self.host('db')}/shop"

    def write_code(self, **parts: str) -> None:
        (self.checkout / "shop/tasks.py").write_text(TASKS.format(**parts))
        (self.checkout / "shop/views.py").write_text(VIEWS.format(**parts))

    def deploy(self, *services: str) -> subprocess.CompletedProcess[str]:
        return self._run(["sh", "-c", " ".join([DEPLOY.strip(), *services])], 700)

    def wait_for(self, condition: str) -> None:
        wait_slowly(lambda: self.value(f"select {condition}"), 120, condition)


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def shop(engine: set[str], tmp_path: Path, port: int) -> Iterator[Shop]:
    project = shutil.copytree(ROOT / "docs/examples/django", tmp_path / "shop")
    clean_copy(project / "pg-supervisor")
    for name, text in {**FILES, "compose.yaml": COMPOSE.replace(":8000:", f":{port}:") + DATABASE}.items():
        (project / name).write_text(text)
    stack = Shop("djangotest", project)
    stack.close()  # of a run that was cut off
    try:
        stack.compose("up", "--wait", "db")
        yield stack
    finally:
        print(stack.tail())
        stack.close()


@contextmanager
def placing_orders(port: int) -> Iterator[None]:
    """Place up to ten orders a second."""
    stop = threading.Event()

    def place() -> None:
        with httpx.Client(trust_env=False) as client:
            for number in itertools.takewhile(lambda _: not stop.wait(0.1), itertools.count()):
                with suppress(httpx.TransportError):  # while the web server is replaced
                    client.post(f"http://127.0.0.1:{port}/orders", data={"email": number}).raise_for_status()

    with ThreadPoolExecutor(1) as thread:
        placed = thread.submit(place)
        try:
            yield
        finally:
            stop.set()
        placed.result()


def test_a_rolling_deploy_under_load_adds_a_parameter(shop: Shop, port: int, report: Callable[[str], None]) -> None:
    def deploy(*services: str) -> None:
        done = shop.deploy(*services)
        assert done.returncode == 0, done.stdout + done.stderr

    shop.write_code(parameters="email", language="'en'", arguments="email")
    deploy()
    old_workers = shop.containers("worker")

    [later] = shop.enqueue("shop.tasks.write_receipt", {"args": ["later"], "kwargs": {}}, run_at="2100-01-01")
    shop.write_code(parameters="email, language", language="language", arguments="email, language='fr'")
    assert shop.deploy().returncode == 4, "the check must refuse a parameter without a default"
    shop.rows("delete from supervisor.job where id = %s", later)

    with placing_orders(port):
        shop.wait_for("count(*) >= 30 from shop_order where status = 'en'")
        shop.write_code(parameters="email, language='en'", language="language", arguments="email, language='fr'")
        deploy("web")  # the hard order: old workers get jobs with the new argument
        shop.wait_for("count(*) >= 30 from supervisor.jobs where payload -> 'kwargs' ? 'language'")
        assert shop.containers("worker") == old_workers
        deploy()
        shop.wait_for("count(*) >= 60 from shop_order where status = 'fr'")
        shop.compose("up", "--wait", "--force-recreate", "worker")  # this time, jobs are running
    shop.wait_for("count(*) = 0 from supervisor.job")

    orders = shop.rows("select email from shop_order where status = 'new' order by 1")
    assert shop.rows("select status, count(*) from supervisor.jobs group by 1") == [("done", len(orders))]
    assert shop.rows("select email from shop_order where status <> 'new' order by 1") == orders
    report(f"{len(orders)} orders, each with one receipt")
