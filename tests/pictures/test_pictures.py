"""Makes the pictures, and checks that they show what the manual says. They go to PICTURES, if that is set."""

import getpass
import os
import re
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.pictures import processes, screenshots, shop, states
from tests.support.browser import started
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.service import ROOT, Service

HANDLERS = "tests.pictures.shop_handlers"
LARGEST_BYTES = 150_000  # they are in the wheel


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    place = Path(os.environ.get("PICTURES") or tmp_path)
    place.mkdir(exist_ok=True)
    return place


def test_the_manual_shows_the_states_of_today(folder: Path) -> None:
    drawn = states.draw()
    (folder / "states.svg").write_text(drawn)
    assert (ROOT / "docs" / "pictures" / "states.svg").read_text() == drawn, "run `make pictures`"


def test_the_manual_shows_the_processes_of_today(service: Callable[..., Service], folder: Path) -> None:
    # Under `env` it is no fork of a template (support/warm), so its processes have their real command lines.
    running = service(handlers=HANDLERS, processes=2, dashboard_port="auto", under=["env"])
    running.wait_workers(2)
    running.wait_event("dashboard.started", 30)
    drawn = processes.draw(running)
    (folder / "processes.svg").write_text(drawn)
    assert (ROOT / "docs" / "pictures" / "processes.svg").read_text() == drawn, "run `make pictures`"


@pytest.mark.slow
def test_the_screenshots_show_an_incident_and_nothing_of_this_machine(
    db: Database, service: Callable[..., Service], folder: Path
) -> None:
    private = re.compile(rf"\b({re.escape(socket.gethostname())}|{getpass.getuser()})\b|{re.escape(str(ROOT))}")
    with started() as browser, Dashboard(db) as dashboard:
        service(handlers=HANDLERS, name="shop-1", processes=2, watch_every_s=1, drain_timeout_s=0.1)
        job = shop.stage(db)
        browser.size(*screenshots.WINDOW)
        for name, path, down_to, shown in (
            ("dashboard", "/", "#queues", ("stripe has been unavailable for 14 min", "49 runs failed or crashed")),
            ("durable", f"/jobs/{job}", "#steps", ("charge", "Waiting for the signal 'packed:48213'")),
            ("workflows", "/workflows", "#workflows", ("packed:*", "slowest")),
        ):
            browser.open(dashboard.address + path)
            for words in shown:
                browser.wait_text(words, deadline_s=30)
            assert not private.search(browser.text())
            screenshots.keep(browser, down_to, folder / f"{name}.png")
            assert (folder / f"{name}.png").stat().st_size < LARGEST_BYTES
