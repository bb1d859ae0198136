"""The tutorial works as it is printed, starting from an empty folder."""

from pathlib import Path

import httpx
import pytest

from bench.tools.ports import free_port
from tests.support import tutorial
from tests.support.packages import NewUser, repository, wheel
from tests.support.sizes import FULL

pytestmark = pytest.mark.slow


@pytest.mark.timeout(900)  # installing waits for downloads
def test_a_newcomer_builds_the_shop_and_sees_what_the_page_shows(tmp_path: Path) -> None:
    user, port = NewUser(tmp_path), free_port()
    replaced = {"\nsupervisor dashboard\n": f"\nsupervisor dashboard --port {port}\n", ":9180/": f":{port}/"}
    if FULL:
        (user.directory / "pg-supervisor").mkdir()
        repository(user.directory / "pg-supervisor")
    else:
        replaced["../pg-supervisor["] = f"{wheel()}["
        user.narrow_index(f"{wheel()}[embedded,dashboard]\npytest")
    blocks = tutorial.read_blocks(replaced)

    with tutorial.Reader(user.directory, user.env) as reader:
        reader.follow(blocks[:1])
        user.directory = reader.shop
        user.env["PATH"] = f"{reader.shop}/.venv/bin:{user.env['PATH']}"
        with user.embedded_database():
            reader.follow(blocks[1:])

            with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=30) as dashboard:
                steps = dashboard.get("/jobs/5").text.partition('id="steps"')[2]
            for step in ("charge", "packed:4", "ship"):
                assert f">{step}</th>" in steps
            orders = user.types("echo 'select item, parcel from orders order by id' | supervisor database --psql")
            assert orders.stdout.split()[4:-2] == ["lamp", "|", "chair", "|", "table", "|", "PX-17", "sofa", "|"]
            log = reader.shell("first").text
            assert "job 2 " not in log, "the order that was rolled back has no job"
            assert log.count("order 4: card charged") == 1
            assert log.count("refunded") == 1
            reader.close()
