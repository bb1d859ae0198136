"""Tags from the shell to the dashboard: shown in lists and on a job's page, and a filter of both."""

from collections.abc import Callable
from pathlib import Path

from tests.support.cli import Cli
from tests.support.dashboard import Dashboard
from tests.support.database import Database


def test_tags_are_shown_and_select_jobs(db: Database, dashboard: Callable[..., Dashboard], tmp_path: Path) -> None:
    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)
    cli("enqueue", "mail", "--tag", "vip", "--tag", "<b>&")
    cli("enqueue", "mail", "--tag", "vip")
    cli("enqueue", "mail")
    listed = cli("jobs", "list", "--json").document["jobs"]
    assert [job["tags"] for job in listed] == [[], ["vip"], ["<b>&", "vip"]]
    assert cli("jobs", "list", "--tag", "vip,<b>&").out.count("tags: <b>&, vip") == 1
    assert "tags <b>&, vip" in " ".join(cli("jobs", "show", "1").out.split())

    pages, link = dashboard(), '<a href="/jobs?tag=%3Cb%3E%26">&lt;b&gt;&amp;</a>'
    assert link in pages.get("/jobs/1").text
    found = pages.get("/jobs?tag=%3Cb%3E%26").text
    assert link in found
    assert [n for n in (1, 2, 3) if f'id="job-{n}"' in found] == [1]

    cli("jobs", "cancel", "--tag", "vip", "--yes")
    assert db.rows("select id from supervisor.job") == [(3,)]
