"""The page Workflows names the slow step, states its sample, and leads from each count to its jobs."""

import html
import re

from tests.support.many_workflows import add_orders


def test_each_count_leads_to_exactly_its_jobs(db, dashboard):
    add_orders(db, done=9, waiting=12, dead=2)
    page = dashboard()

    text = page.get("/workflows").text

    counts = {html.unescape(path): int(number) for path, number in re.findall(r'href="(/jobs\?[^"]*)">(\d+)<', text)}
    assert counts == {path: len(page.json(path)["jobs"]) for path in counts}
    assert list(counts.values()) == [12, 12, 9, 2, 2, 9, 3]
    assert re.findall(r'>(\w+)</span> <span class="badge">slowest', text) == ["charge"]
    assert "sample" not in text
    assert not re.search(r"approval:\d", text + page.get("/workflows.json").text), "the rest of a name may be personal"
    assert ">approval:10<" in page.get("/jobs?step=approval:*").text


def test_a_sample_is_stated(db, dashboard):
    add_orders(db, done=1_001, waiting=10_001)

    text = dashboard().get("/workflows?kind=order").text

    assert "estimated from a sample" in text
    assert "the latest 1,000 done workflows" in text
    assert ">~10,001<" in text


def test_a_confirmation_counts_and_cancels_only_the_workflows_at_its_step(db, dashboard):
    add_orders(db, waiting=8)
    page = dashboard()

    question = page.json("/jobs/all?order=cancel&step=approval:*")

    assert question["matching"] == 6
    assert page.order(question["next"]).status_code == 303
    assert db.rows("select id from supervisor.job order by id") == [(4,), (8,)]
