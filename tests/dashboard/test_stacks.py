"""The page of a running job shows where it is."""

import pytest

from tests.features.stacks.hangs import HANDLERS, LINES, SOURCE, Hangs


@pytest.mark.parametrize("arguments", [(), ("--read-only",)])
def test_the_page_of_a_running_job_shows_its_line(db, service, dashboard, tmp_path, arguments):
    one = service(handlers=HANDLERS, processes=1)
    job_id = Hangs(db, tmp_path).add("step", "socket")
    page = dashboard(*arguments)
    page.wait_json(f"/jobs/{job_id}.json", lambda data: len(data["stack"]["stacks"]) == 2)
    text = page.get(f"/jobs/{job_id}").text
    assert f"{SOURCE}:{LINES['socket']}" in text
    assert "one.recv(1)" in text
    one.kill()
