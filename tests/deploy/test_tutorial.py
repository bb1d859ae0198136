"""The tutorial's part on Compose works as it is printed, with the files that its earlier parts have made."""

import re
from pathlib import Path

import httpx
import pytest

from bench.tools.ports import free_port
from tests.deploy.stack import Stack, clean_copy
from tests.support import tutorial
from tests.support.packages import TOOLS


@pytest.mark.timeout(900)  # it waits for an engine, images and a build
@pytest.mark.usefixtures("engine")
def test_the_shop_of_the_tutorial_ships_an_order_in_containers(tmp_path: Path) -> None:
    database, dashboard = free_port(), free_port()
    stack = Stack("tutorialtest", clean_copy(tmp_path / "pg-supervisor"), DB_PORT=database, DASHBOARD_PORT=dashboard)
    earlier, blocks = tutorial.parts({"NAME=shop": f"NAME={stack.name}", ":9432/": f":{database}/"})
    env = {
        **stack.env,
        "PATH": f"{TOOLS}:{stack.env['PATH']}",  # in place of the shop's own environment
        "IMAGE": "pg-supervisor:tutorial",
        "HEALTH_PORTS": "0",
    }
    stack.close()  # of a run that was cut off
    with tutorial.Reader(tmp_path, env) as reader:
        reader.callback(stack.close)
        reader.shell("first").run(earlier[0].text.splitlines()[0])  # it makes the folders
        reader.follow([block for block in earlier if block.language == "python"])
        reader.follow(blocks[:-1])

        token = re.findall(r"^[0-9a-f]{48}$", reader.shell("second").text, re.MULTILINE)[-1]
        job = httpx.get(f"http://127.0.0.1:{dashboard}/jobs/2", headers={"Authorization": f"Bearer {token}"})
        assert "order.fulfil" in job.text
        assert len(stack.containers("supervisor")) == 2
        assert stack.rows("select item, parcel from orders") == [("lamp", "PX-18")]

        reader.follow(blocks[-1:])
        assert stack.containers("db") == []
