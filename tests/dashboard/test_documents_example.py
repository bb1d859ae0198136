"""The batch of documents of docs/examples, used in a browser while its workers are killed."""

import pytest

from tests.dashboard.example_app import served
from tests.support.waiting import wait_until

RECORD = """
window.shown = [];
new MutationObserver(() => shown.at(-1) === summary.textContent || shown.push(summary.textContent))
    .observe(summary, {childList: true});
"""
HOLD_THE_BILL = """
create function hold() returns trigger language plpgsql
    as $$ begin perform pg_advisory_xact_lock(17); return null; end $$;
create trigger hold after insert on invoice_line for each row when (new.document = 'scan-9') execute function hold()
"""
WAITING_BILLS = (
    "select count(*) from pg_locks l join pg_database d on d.oid = l.database"
    " where datname = current_database() and locktype = 'advisory' and objid = 17 and not granted"
)
STAGES = ["reading", "review", "reading", "review", "billing", "billed"]


@pytest.mark.timeout(240)
def test_progress_never_goes_back_and_each_document_is_billed_once(db, browser, tmp_path, report):
    with served("docs/examples/documents", db, browser, tmp_path, SUPERVISOR_RETRY_BASE_S="0.1") as app:
        db.execute(HOLD_THE_BILL)
        holder = db.connect()
        holder.execute("select pg_advisory_lock(17)")
        browser.script(RECORD)

        def kill() -> None:
            wait_until(app.kill_busy_workers, 60, "a worker is busy")

        browser.one("#start:not([hidden])", 30).click()
        for read in (2, 10):
            is_reached = f"return document.querySelector('progress').value >= {read}"
            browser.wait(lambda: browser.script(is_reached), 60, f"{read} documents are read")  # noqa: B023
            kill()
        browser.wait_text("blurry-1, blurry-2, torn-1", "#review", 90)
        browser.wait_text("17", "#reviews", 30)
        browser.screenshot("documents-review")

        browser.script("repeat.click(); repeat.click()")
        kill()
        browser.wait_text("review: 23 of 24", "#summary", 90)
        browser.one("#skip").click()
        db.wait_for(WAITING_BILLS, 1, 60)  # it has inserted its lines, and has not committed
        kill()
        holder.close()
        browser.wait_text("billed: 23 of 24", "#summary", 90)

        shown = [text.split()[:2] for text in browser.script("return shown")]
        counts = [int(read) for _, read in shown]
        assert counts == sorted(counts)
        stages = [stage.removesuffix(":") for stage, _ in shown if stage != "queued:"]
        later = iter(STAGES)  # the page may miss a short stage, but never shows one out of turn
        assert all(stage in later for before, stage in zip([None, *stages], stages, strict=False) if stage != before)
        assert db.rows("select count(*), count(distinct document) from invoice_line") == [(23, 23)]
        assert db.value("select count(*) from supervisor.jobs where kind = 'document.read'") == 24 + 3

        browser.one("#erase").click()
        browser.one("#start:not([hidden])", 30)
        db.wait_for("select (select count(*) from supervisor.jobs) + count(*) from invoice_line", 0, 30)
        browser.quiet()
        report(f"4 kills; the page showed {' '.join(map(str, dict.fromkeys(counts)))} documents; 23 were billed once")
