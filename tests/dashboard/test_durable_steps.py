"""A job's page shows its steps, and takes the answer for one that is in doubt."""

import time
from collections.abc import Callable

import pytest

from tests.support.browser import CANARY, PHONE, Browser
from tests.support.dashboard import Dashboard
from tests.support.database import Database
from tests.support.failed_jobs import bury
from tests.support.jobs import enqueue, job
from tests.support.service import Service
from tests.support.sizes import within
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

Start = Callable[..., Dashboard]
HANDLERS = "tests.support.durable_handlers"


@pytest.mark.parametrize("again", [False, True])
def test_a_person_answers_for_a_step_in_doubt(
    db: Database, service: Callable[..., Service], dashboard: Start, browser: Browser, again: bool
) -> None:
    db.execute("create table charge (key text, job_id bigint)")
    service(handlers=HANDLERS, processes=1, retry_base_s=0.01)
    [job_id] = enqueue(db, "d.pay", {"mode": "doubt"})
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[job_id])
    page = dashboard()
    browser.open(f"{page.address}/jobs/{job_id}")
    browser.wait_text("Did step pay take effect?", "#doubt")
    browser.size(*PHONE)
    if again:
        browser.screenshot("step-in-doubt-phone")
        browser.one("#doubt form:last-of-type button").click()
    else:
        value = browser.one("#doubt input[name=value]")
        browser.one("#doubt form button").click()
        assert db.statuses() == {"dead": 1}, "an empty answer is not sent: it must not run the step again"
        value.send_keys("payment 70")
        browser.one("#doubt form button").click()
        browser.wait_text("The value must be JSON")
        browser.driver.back()
        value = browser.one("#doubt input[name=value]")
        value.clear()
        value.send_keys("70")
        browser.one("#doubt form button").click()
    browser.wait_text("requeued, with your answer", ".notice.good")
    browser.wait_text("done", "#job h1 .status")
    assert page.json(f"/jobs/{job_id}")["job"]["result"] == (job_id if again else 70)
    assert db.value("select count(*) from charge") == (2 if again else 1)
    browser.quiet()


def test_what_a_job_waits_for_is_linked(
    db: Database, service: Callable[..., Service], dashboard: Start, browser: Browser
) -> None:
    service(handlers=HANDLERS, processes=1)
    [parent] = enqueue(db, "d.slow_parent")
    [failed] = enqueue(db, "d.parent", {"count": 3, "failing": 1})
    wait_until(lambda: job(db, parent)["waits_for"] == "jobs", 10, "it waits")
    db.wait_for("select status from supervisor.jobs where id = %s", "dead", params=[failed])
    page = dashboard()
    browser.open(f"{page.address}/jobs/{parent}")
    browser.wait_text("2 of 2 child jobs are unfinished", "#job")
    children = [link.text for link in browser.all("#steps a")]
    assert children == [
        str(one) for (one,) in db.rows("select id from supervisor.jobs where kind = 'd.slow_child' order by id")
    ]
    browser.one("#steps a").click()
    browser.wait_text(f"Job {children[0]}", "h1")

    [(child,)] = db.rows("select id from supervisor.dead_letter where kind = 'd.child'")
    browser.open(f"{page.address}/jobs/{failed}")
    browser.wait_text(f"1 of 3 jobs failed: job {child} (d.child) is dead", "#steps")
    assert [link.text for link in browser.all("#steps a")] == [str(child)], "those that failed"


def test_a_job_of_many_or_huge_steps_has_a_small_page(db: Database, dashboard: Start, browser: Browser) -> None:
    many, huge = bury(db, 2)
    step = "insert into supervisor.step (job_id, name, number, place, kind, state, value, last_error, ended_at) "
    # Copies of stored values are not compressed again.
    db.execute(
        "create table big as select to_json(repeat('v', 5000)) as long, to_json(repeat('v', 1000000)) as huge,"
        " repeat(E'e\\n', 50000) as error"
    )
    db.execute(
        step + "select %s, 'one', n, n, 'step', case n when 3 then 'begun' else 'done' end, long,"
        " null, case when n <> 3 then now() end from big, generate_series(1, 5000) n",
        [many],
    )
    db.execute(
        step + "select %s, repeat('n', 512), n, n, 'step', 'failed', huge, error, now()"
        " from big, generate_series(1, 200) n",
        [huge],
    )
    page = dashboard()
    for job_id, count in ((many, "5,000"), (huge, "200")):
        page.get(f"/jobs/{job_id}")
        began = time.monotonic()
        answer = page.get(f"/jobs/{job_id}")
        assert time.monotonic() - began < within(0.5, busy_s=5)
        assert len(answer.content) < 200_000
        assert f'Steps <span class="dim">{count}</span>' in answer.text
        assert f"supervisor jobs show {job_id}" in answer.text
        assert len(page.json(f"/jobs/{job_id}")["steps"]) == 100
    shown = [one["name"] for one in page.json(f"/jobs/{many}")["steps"]]
    assert (shown[0], shown[1], shown[-1]) == ("one#3", "one#4902", "one#5000"), "the open one, and the latest"
    browser.size(*PHONE)
    for job_id in (many, huge):
        browser.open(f"{page.address}/jobs/{job_id}")
        assert browser.script("return document.documentElement.scrollWidth") == PHONE[0]


def test_names_and_values_of_steps_are_only_text(db: Database, dashboard: Start, browser: Browser) -> None:
    [job_id] = bury(db, 1)
    odd = f"\"'><script>window.{CANARY}=1</script>\u202e#1"
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, value, last_error)"
        " values (%s, %s, 1, 1, 'step', 'begun', null, null), (%s, 'b', 1, 2, 'step', 'done', to_json(%s::text), null)",
        [job_id, odd, job_id, odd],
    )
    page = dashboard()
    browser.open(f"{page.address}/jobs/{job_id}")
    browser.wait_text("<script>", "#steps")
    browser.one("#doubt input[name=value]").send_keys(f'"{odd[2:]}"'.replace("\u202e", ""))
    browser.one("#doubt form button").click()
    browser.wait_text("with your answer", ".notice.good")
    assert db.value("select state from supervisor.step where job_id = %s and name = %s", params=[job_id, odd]) == "done"
    browser.quiet()
