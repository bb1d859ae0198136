"""The rows of `bench growth`: each feature, through each interface that users call."""

import json
import tempfile
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from importlib import import_module
from typing import Any, Final, NamedTuple

import supervisor
from bench.growing import jobs, workflows
from bench.growing.site import Site
from supervisor import NewEvent, schedules
from supervisor.testing import drain

Action = Callable[[Site], object]


class Row(NamedTuple):
    """Only *act* is measured.

    Attributes:
        size: The ordinary amount of work.
        runs: Whether a supervisor runs during *act*, until no job is left.
    """

    interface: str
    title: str
    size: int
    act: Action
    prepare: Action = lambda _: None
    runs: bool = False


def _running(title: str, size: int, act: Action, interface: str = "Python") -> Row:
    return Row(interface, title, size, act, runs=True)


def _keyed(title: str, options: Callable[[Site], dict[str, Any]]) -> Row:
    return _running(title, 1000, lambda site: site.add(options=lambda: options(site)))


def _flow(shape: str, *, rejects: bool = False) -> Action:
    def start(site: Site) -> None:
        site.job_id = jobs.flow.enqueue(site.conn, shape, site.size, rejects).id

    return start


def _finished(action: Action, wait: Action = Site.wait) -> Action:
    def prepare(site: Site) -> None:
        with site.service():
            action(site)
            wait(site)

    return prepare


def _suspended(action: Action) -> Action:
    return _finished(action, Site.wait_until_idle)


def _messages(site: Site) -> None:
    _flow("messages")(site)
    for _ in range(site.size):
        supervisor.send(site.conn, site.job_id, "topic", site.text())


def _signals(site: Site) -> None:
    supervisor.enqueue_many(site.conn, [jobs.flow.new_job("signal", number) for number in range(site.size)])
    for number in range(site.size):
        supervisor.signal(site.conn, f"go {number}")


def _fan_out(site: Site) -> None:
    site.job_id = jobs.fan_out.enqueue(site.conn, site.size).id


def _chain(site: Site) -> None:
    site.job_id = jobs.chain.enqueue(site.conn, site.size).id


def _limited_queue(site: Site) -> None:
    site.command("queues", "set", "default", "--max-running", 5)
    site.add()


def _outage(site: Site) -> None:
    site.conn.execute("select supervisor.close_need('api')")
    site.add("calls")
    while site.conn.execute("select from supervisor.job where run_at <= now() limit 1").rowcount:
        time.sleep(0.2)
    site.conn.execute("select supervisor.open_need('api')")


def _many_kinds(site: Site) -> None:
    supervisor.enqueue_many(site.conn, [supervisor.NewJob(site.random.choice(jobs.KINDS)) for _ in range(site.size)])


def _ten_kills(site: Site) -> None:
    """Each kill hits another kind, because a second one would keep its kind in quarantine."""
    for kind in jobs.KINDS[:10]:
        with tempfile.NamedTemporaryFile(delete=False) as file:
            supervisor.enqueue(site.conn, kind, {"kill_once": file.name})
        site.wait()


def _add_schedules(site: Site) -> None:
    for number in range(site.size):
        schedules.add_schedule(site.conn, f"bill:{number}", "empty", cron=f"{site.random.randrange(60)} 3 1 1 *")


def _backfill(**options: Any) -> Action:
    def backfill(site: Site) -> None:
        schedules.add_schedule(site.conn, "report", "empty", cron="0 * * * *", **options)
        schedules.pause_schedule(site.conn, "report")
        last = datetime.now(UTC) - timedelta(hours=1)
        schedules.backfill_schedule(site.conn, "report", last - timedelta(hours=site.size - 1), last)

    return backfill


def _list_all(site: Site, **conditions: Any) -> int:
    page = supervisor.list_jobs(site.conn, limit=100, **conditions)
    count = len(page)
    while page.next_before is not None:
        page = supervisor.list_jobs(site.conn, limit=100, before=page.next_before, **conditions)
        count += len(page)
    return count


def _list_approvals(site: Site) -> None:
    site.expect(_list_all(site, step="approval:*"))


def _drained(action: Action) -> Action:
    def run(site: Site) -> None:
        with site.conn.transaction():
            action(site)
            drain(site.conn, limit=10 * site.size)

    return run


def _partial_models(site: Site) -> None:
    addresses = [jobs.Address(city=site.text()) for _ in range(site.size)]
    supervisor.enqueue_many(site.conn, [jobs.partial.new_job((address,)) for address in addresses])


def _enqueue_lines(site: Site) -> None:
    with tempfile.NamedTemporaryFile("w") as file:
        file.writelines(f"{json.dumps({'text': site.text()})}\n" for _ in range(site.size))
        file.flush()
        site.command("enqueue", "empty", "--lines", file.name)


def _django_tasks(site: Site) -> None:
    import_module("django").setup()
    task = import_module("bench.peers.django_task").noop
    for number in range(site.size):
        task.enqueue(number, site.text())
    import_module("django.db").connections.close_all()


def _celery(canvas: Callable[[Any, list[Any]], Any]) -> Action:
    def send(site: Site) -> None:
        task = import_module("bench.tools.celery_tasks").app.tasks["empty"]
        canvas(import_module("celery"), [task.si() for _ in range(site.size)]).delay().get(timeout=600)

    return send


def _one_by_one(site: Site) -> None:
    for _ in range(site.size):
        supervisor.enqueue(
            site.conn, "empty", {"text": site.text()}, unique_key=site.key(site.size // 2), on_conflict="replace"
        )


_DEAD: Final = _finished(lambda site: site.add("fails"))
_APPROVALS: Final = _suspended(workflows.start_approvals)
_SQL_LOOP: Final = (
    "select count(*) from generate_series(1, %s) n, supervisor.enqueue('empty', ordering_key => (n %% 50)::text)"
)
_SQL_INBOX: Final = "select count(supervisor.first_seen('shop', md5(n::text))) from generate_series(1, %s) n"
ROWS: Final = {
    "empty": _running("empty jobs", 2000, Site.add),
    "kinds": _running("jobs of twelve kinds", 2000, _many_kinds),
    "kills": Row("Python", "such jobs, after ten kills", 2000, _many_kinds, _finished(_ten_kills), True),
    "results": _running("stored results", 1000, lambda site: site.add("echo")),
    "logs": _running("log lines", 1000, lambda site: site.add("logs")),
    "batches": _running("a batch handler", 2000, lambda site: site.add("batched")),
    "isolated": _running("isolated jobs", 30, lambda site: site.add("isolated")),
    "deadlines": _keyed("deadlines and tags", lambda site: {"finish_within": 3600, "tags": [site.key(50)]}),
    "reused": _running("isolated jobs in a reused process", 50, lambda site: site.add("reused")),
    "failures": _running("dead jobs with failure handlers", 200, lambda site: site.add("fails")),
    "ordering": _keyed("50 ordering keys", lambda site: {"ordering_key": site.key(50)}),
    "concurrency": _keyed("one concurrency key", lambda _: {"concurrency_key": "api", "concurrency_limit": 10}),
    "rate": _keyed("one rate key", lambda _: {"rate_key": "api", "rate_limit": 5000, "rate_period": 1}),
    "fair": _keyed("100 fair keys", lambda site: {"fair_key": site.key(100)}),
    "prerequisites": _running(
        "a job after all others", 1000, lambda site: supervisor.enqueue_batch(site.conn, site.jobs(), jobs.empty)
    ),
    "queue-limit": _running("a queue with a limit", 500, _limited_queue),
    "outage": _running("jobs that wait out an outage", 1000, _outage),
    "retries": _running("jobs that succeed at their second attempt", 200, lambda site: site.add("flaky")),
    "transactions": _running("jobs with a transaction each", 200, lambda site: site.add("writes")),
    "chain": _running("jobs that enqueue their successors", 100, _chain),
    "fan-out": _running("a job that enqueues many", 2000, _fan_out),
    "steps": _running("steps in a loop", 500, _flow("steps")),
    "branches": _running("branches with a step each", 500, _flow("branches")),
    "limited": _running("such branches, ten at a time", 500, _flow("limited")),
    "timeouts": _running("branches with a timeout each", 200, _flow("timeouts")),
    "sleeps": _running("branches with a sleep each", 200, _flow("sleeps")),
    "cancelled": _running("branches that are cancelled", 200, _flow("cancelled")),
    "gathers": _running("branches with a gather each", 100, _flow("gathers")),
    "children": _running("child jobs", 1000, _flow("children")),
    "saga": _running("compensated steps", 100, _flow("steps", rejects=True)),
    "saga-children": _running("compensated child jobs", 200, _flow("children", rejects=True)),
    "messages": _running("messages to one workflow", 200, _messages),
    "signals": _running("workflows that wait for a signal", 200, _signals),
    "documents": _running("branches whose signals arrive one by one", 60, workflows.signal_documents),
    "late-gathers": _running("branches whose child jobs finish one by one", 30, _flow("late-gathers")),
    "late-children": _running("child jobs that finish one by one", 100, _flow("late-children")),
    "states": _running("branches that set a state", 200, _flow("states")),
    "restarts": _running(
        "restarts with the remaining work", 30, lambda site: jobs.hands_on.enqueue(site.conn, site.size)
    ),
    "unset": _running("jobs with a partly set model", 300, _partial_models),
    "unset-list": _running(
        "partly set models in one job",
        300,
        lambda site: jobs.partial.enqueue(site.conn, (jobs.Address(city="Graz"),) * site.size),
    ),
    "summary": Row("Python", "summarize_workflows", 100, workflows.summarize, _APPROVALS),
    "list-step": Row("Python", "list_jobs by step, all pages", 100, _list_approvals, _APPROVALS),
    "by-key": Row("Python", "get_job and send by unique key", 100, workflows.use_keys, _APPROVALS),
    "tree-summary": Row(
        "Python", "get_job, by child jobs", 100, workflows.count_children, _suspended(_flow("waiting-children"))
    ),
    "tree-retry": Row("Python", "retry_jobs, by dead child jobs", 100, workflows.retry_tree, workflows.fail_tree),
    "tree-erasure": Row(
        "Python", "delete_jobs by tag, by child jobs", 200, workflows.erase_tree, _finished(workflows.start_tagged_tree)
    ),
    "stream": _running("chunks of a stream", 1000, _flow("stream")),
    "backfill": _running("a backfill", 100, _backfill()),
    "backfill-keyed": _running("a backfill with a unique key", 50, _backfill(unique_key="report")),
    "replace": Row("Python", "enqueue with replace", 500, _one_by_one),
    "schedules": Row("Python", "add_schedule", 200, _add_schedules),
    "publish": Row(
        "Python",
        "publish_many",
        2000,
        lambda site: supervisor.publish_many(site.conn, [NewEvent("topic", job.payload) for job in site.jobs()]),
    ),
    "list": Row("Python", "list_jobs, all pages", 500, _list_all, Site.add),
    "descendants": Row(
        "Python",
        "list_jobs of descendants, all pages",
        1000,
        lambda site: _list_all(site, descendants_of=site.job_id),
        _finished(_fan_out),
    ),
    "cancel": Row(
        "Python", "cancel_jobs", 1000, lambda site: supervisor.cancel_jobs(site.conn, kind="empty"), Site.add
    ),
    "list-done": Row("Python", "list_jobs of done jobs, all pages", 500, _list_all, _finished(Site.add)),
    "drain": Row("Python", "drain, in a test", 100, _drained(Site.add)),
    "drain-children": Row("Python", "drain of child jobs", 100, _drained(_flow("children"))),
    "sql-enqueue": Row("SQL", "enqueue in a loop", 1000, lambda site: site.conn.execute(_SQL_LOOP, [site.size])),
    "sql-inbox": Row("SQL", "first_seen in a loop", 2000, lambda site: site.conn.execute(_SQL_INBOX, [site.size])),
    "sql-many": Row(
        "SQL",
        "enqueue_many with unique keys",
        1000,
        lambda site: site.conn.execute("select count(*) from supervisor.enqueue_many(%s::jsonb)", [site.document()]),
    ),
    "sql-delete": Row(
        "SQL",
        "delete_job",
        500,
        lambda site: site.conn.execute("select supervisor.delete_job(array(select id from supervisor.jobs))"),
        _finished(_fan_out),
    ),
    "lines": Row("command line", "enqueue --lines", 5000, _enqueue_lines),
    "retry": Row(
        "command line", "jobs retry", 200, lambda site: site.command("jobs", "retry", "--kind", "fails", "--yes"), _DEAD
    ),
    "confirmed": Row("command line", "jobs cancel of sagas, confirmed", 100, workflows.cancel_approvals, _APPROVALS),
    "story": Row(
        "command line",
        "jobs story, by steps",
        200,
        lambda site: site.command("jobs", "story", site.job_id),
        _finished(_flow("steps")),
    ),
    "job-page": Row(
        "dashboard",
        "a job's page, by steps",
        500,
        lambda site: site.page(f"/jobs/{site.job_id}"),
        _finished(_flow("steps")),
        True,
    ),
    "family-page": Row(
        "dashboard",
        "a job's page, by descendants",
        1000,
        lambda site: site.page(f"/jobs/{site.job_id}"),
        _finished(_fan_out),
        True,
    ),
    "failures-page": Row(
        "dashboard", "the failures page, by dead jobs", 200, lambda site: site.page("/failures"), _DEAD, True
    ),
    "django": _running("tasks", 300, _django_tasks, "Django"),
    "celery-group": _running("a group with results", 200, _celery(lambda celery, tasks: celery.group(tasks)), "Celery"),
    "celery-chain": _running("a chain", 20, _celery(lambda celery, tasks: celery.chain(tasks)), "Celery"),
    "celery-chord": _running(
        "a chord", 200, _celery(lambda celery, tasks: celery.chord(tasks[1:], tasks[0])), "Celery"
    ),
}
