"""The batch of documents of docs/examples, used in a browser while its workers are killed."""

import pytest

from tests.dashboard.example_app import served

RECORD = """
window.shown = [];
new MutationObserver(() => shown.at(-1) === summary.textContent || shown.push(summary.textContent))
    .observe(summary, {childList: true});
"""
HOLD_COMMITS = """
create function hold() returns trigger language plpgsql as $$
begin
    perform pg_advisory_xact_lock_shared(17, coalesce((to_jsonb(new) ->> 'job_id')::int, 0));
    return null;
end $$;
create trigger hold after insert on supervisor.result for each row execute function hold();
create trigger hold after insert on invoice_line for each row when (new.document = 'scan-9') execute function hold()
"""
HELD = """
from pg_locks l join pg_database d on d.oid = l.database
where datname = current_database() and locktype = 'advisory' and classid = 17 and objid = %s and not granted
"""
#: Where workers are killed: at the results of child jobs, by their ids, and when the bill has inserted its last line.
EARLY, LATE, REPEATED, BILL = 8, 20, 26, 0
STAGES = ["reading", "review", "reading", "review", "billing", "billed"]


@pytest.mark.timeout(240)
def test_progress_never_goes_back_and_each_document_is_billed_once(db, browser, tmp_path, report):
    with served("docs/examples/documents", db, browser, tmp_path, SUPERVISOR_RETRY_BASE_S="0.1") as app:
        db.execute(HOLD_COMMITS)
        holder = db.connect()
        holder.execute("select pg_advisory_lock(17, n) from unnest(%s::int[]) n", [[EARLY, LATE, REPEATED, BILL]])
        browser.script(RECORD)

        def kill_at(point: int) -> None:
            db.wait_for(f"select count(*) > 0 {HELD}", True, 90, [point])
            assert app.kill_busy_workers()
            db.execute(f"select pg_terminate_backend(pid, 30000) {HELD}", [point])
            holder.execute("select pg_advisory_unlock(17, %s::int)", [point])

        browser.one("#start:not([hidden])", 30).click()
        kill_at(EARLY)
        kill_at(LATE)
        browser.wait_text("blurry-1, blurry-2, torn-1", "#review", 90)
        browser.wait_text("17", "#reviews", 30)
        browser.screenshot("documents-review")

        browser.script("repeat.click(); repeat.click()")
        kill_at(REPEATED)
        browser.wait_text("review: 23 of 24", "#summary", 90)
        browser.one("#skip").click()
        kill_at(BILL)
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
