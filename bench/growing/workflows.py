"""What applications and operators do with waiting workflows and with trees of jobs, for the rows of `bench growth`."""

import time
from typing import Final

import supervisor
from bench.growing import jobs
from bench.growing.site import Site
from bench.tools.ground import row

_TAGS: Final = ["customer:7"]


def signal_documents(site: Site) -> None:
    """Start a workflow with a branch for each document. Once it waits, send their signals one by one."""
    jobs.flow.enqueue(site.conn, "documents", site.size)
    site.wait_until_idle()
    for number in range(site.size):
        supervisor.signal(site.conn, f"go {number}")
        time.sleep(jobs.ARRIVAL_GAP_S)


def start_approvals(site: Site) -> None:
    """Start sagas that each have a unique key, and wait for a signal after one step."""
    approvals = [
        supervisor.NewJob("flow", {"shape": "approval", "count": number}, unique_key=f"order:{number}")
        for number in range(site.size)
    ]
    supervisor.enqueue_many(site.conn, approvals)


def summarize(site: Site) -> None:
    """Summarize those sagas."""
    site.expect(sum(summary.queued for summary in supervisor.summarize_workflows(site.conn)))


def use_keys(site: Site) -> None:
    """Read each of those sagas, and send it a message."""
    for number in range(site.size):
        supervisor.get_job(site.conn, unique_key=f"order:{number}")
        supervisor.send(site.conn, topic="note", value=number, unique_key=f"order:{number}")


def cancel_approvals(site: Site) -> None:
    """Cancel those sagas after a confirmation, which binds each of them."""
    site.command("jobs", "cancel", "--step", "approval:*")
    site.expect(row(site.conn, "select count(*) from supervisor.dead_letter")[0])


def count_children(site: Site) -> None:
    """Read what the child jobs of a workflow wait for."""
    workflow = supervisor.get_job(site.conn, site.job_id)
    site.expect(workflow.children.unfinished if workflow else 0)


def fail_tree(site: Site) -> None:
    """Run a workflow whose child jobs all become dead."""
    site.job_id = jobs.flow.enqueue(site.conn, "dead-children", site.size).id
    with site.service():
        site.wait(failing="flow")


def retry_tree(site: Site) -> None:
    """Retry that workflow with its child jobs, which fail again."""
    supervisor.retry_jobs(site.conn, [site.job_id])
    with site.service():
        site.wait(failing="flow")
    site.expect(row(site.conn, "select count(*) from supervisor.dead_letter where kind = 'fails' and claims = 2")[0])


def start_tagged_tree(site: Site) -> None:
    """Start a workflow whose child jobs inherit its tag, and send as many signals with that tag."""
    supervisor.enqueue(site.conn, "flow", {"shape": "children", "count": site.size}, tags=_TAGS)
    supervisor.signal_many(site.conn, dict.fromkeys(f"go {number}" for number in range(site.size)), tags=_TAGS)


def erase_tree(site: Site) -> None:
    """Delete everything that has that tag."""
    site.expect(supervisor.delete_jobs(site.conn, tags=_TAGS).deleted, beyond=1)
