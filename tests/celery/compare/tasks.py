"""Scenarios around single tasks: revokes, time limits, signals, logs, expected errors, inspect and purge."""

from tests.celery.compare.processes import BORN, GONE, ONCE
from tests.celery.compare.scenario import FINISHED, RAN, histories, scenario, sentry_errors


def signals_of(side, *task_ids):
    return {f"signals of {task_id}": side.notes(f"signals of {task_id}") for task_id in task_ids}


def revoked(side, task_id):
    """Wait for the signal task_revoked, and return its arguments."""
    notes = side.wait(lambda: [one for one in side.notes(f"signals of {task_id}") if "revoked" in one], "task_revoked")
    return [one.removeprefix("task_revoked ") for one in notes]


@scenario(
    {
        "running": FINISHED,
        "waiting": ["REVOKED"],
        "not yet sent": ["REVOKED"],
        "next": RAN,
        "task_revoked": ["terminated=False signum=None expired=False"],
    }
)
def revoke_without_terminate(side):
    side.start()
    side.begin("wait", "running")
    side.send("quick", "waiting")
    for task_id in ("running", "waiting", "not yet sent"):
        side.call("revoke", task_id)
    side.send("quick", "not yet sent", "next")
    side.release("running")
    for task_id in ("next", "waiting", "not yet sent"):
        side.ended(task_id)
    return histories(side, "running", "waiting", "not yet sent", "next") | {"task_revoked": revoked(side, "waiting")}


def terminate(side, task, **options):
    side.start(2)
    side.begin("wait", "bystander")
    side.begin(task, "running")
    side.call("revoke", "running", terminate=True, **options)
    effects = {"task_revoked": revoked(side, "running")}
    side.send("quick", "next")
    side.ended("next")
    side.release("bystander")
    side.ended("bystander")
    return effects | histories(side, "bystander", "next") | {"running": side.notes("running")}


def terminated(signum, *notes):
    task_revoked = [f"terminated=True signum={signum} expired=False"]
    return {"running": ["started", *notes], "bystander": FINISHED, "next": RAN, "task_revoked": task_revoked}


@scenario(terminated(15, "interrupted by SystemExit", "finally") | {"state": "REVOKED"})
def revoke_with_terminate(side):
    return terminate(side, "wait") | {"state": side.ended("running")}


@scenario(terminated(10, "interrupted by SoftTimeLimitExceeded", "finally"))
def revoke_with_sigusr1(side):
    """The state is not compared: Celery stores both REVOKED and FAILURE, in either order."""
    return terminate(side, "wait", signal="SIGUSR1")


@scenario(terminated(9) | {"state": "REVOKED"})
def revoke_with_sigkill(side):
    """Not even `acks_late` brings the task back."""
    return terminate(side, "wait_late", signal="SIGKILL") | {"state": side.ended("running")}


def over_limit(side, **limit):
    side.start()
    side.send("wait", "slow", errback=True, **limit)
    side.send("quick", "next")
    side.ended("slow")
    side.ended("next")
    side.wait(lambda: any("errback" in one for one in side.notes("slow")), "the errback has run")
    return {
        "slow": [one for one in side.notes("slow") if "errback" not in one],
        "errbacks": sorted({one for one in side.notes("slow") if "errback" in one}),  # Celery may call it twice
        "state": side.ended("slow"),
        "same process afterwards": side.pids("slow", "started") == side.pids("next"),
    }


@scenario(
    {
        "slow": ["started", "interrupted by SoftTimeLimitExceeded", "finally"],
        "errbacks": ["errback SoftTimeLimitExceeded"],
        "state": "FAILURE SoftTimeLimitExceeded",
        "same process afterwards": True,
    }
)
def soft_time_limit(side):
    return over_limit(side, soft_time_limit=2, time_limit=60)


@scenario(
    {
        "slow": ["started", "interrupted by SystemExit", "finally"],
        "errbacks": ["errback TimeLimitExceeded"],
        "state": "FAILURE TimeLimitExceeded",
        "same process afterwards": False,
    }
)
def hard_time_limit(side):
    return over_limit(side, time_limit=2)


SET_UP = ["celeryd_init", "worker_init", "after_setup_logger", "after_setup_task_logger", "celeryd_after_setup"]


@scenario(
    {
        "once": [*SET_UP, *ONCE[3:]],
        "task processes": [[BORN, GONE], [BORN, GONE]],
        "a task inherits": [*SET_UP, BORN],
        "signals of good": ["task_prerun", "task_success", "task_postrun"],
        "signals of bad": ["task_prerun", "task_failure", "task_postrun"],
        "signals of again": [
            "task_prerun",
            "task_retry",
            "task_postrun",
            "task_prerun",
            "task_success",
            "task_postrun",
        ],
    }
)
def signals(side):
    side.start(2)
    pids = [side.begin("wait", "one"), side.begin("wait", "other")]
    side.release("one")
    for task, task_id in (("inherited", "good"), ("fail", "bad"), ("retry", "again")):
        side.send(task, task_id)
        side.ended(task_id)
    side.release("other")
    inherited = side.call("result", "good")
    side.stop()
    of_worker = [(what, pid) for about, what, pid in side.all_notes() if about == "worker"]
    return {
        "once": [what for what, pid in of_worker if pid not in pids],
        "task processes": [[what for what, its in of_worker if its == pid] for pid in pids],
        "a task inherits": inherited,
        **signals_of(side, "good", "bad", "again"),
    }


def logged(side, **settings):
    side.configure(**settings)
    side.start()
    side.send("talk", "talk")
    side.ended("talk")
    side.stop()
    return {
        "lines": [line for line in side.notes("log") if " said " in line and " celery.pool " not in line],
        "signals": [name for name in side.notes("worker") if "logg" in name],
    }


@scenario(
    {
        "lines": [
            "task: shop.tasks INFO said by the task's logger",
            "root: shop.models WARNING said by another logger",
            "root: celery.redirected ERROR said on stdout",
            "root: celery.redirected ERROR said on stderr",
        ],
        "signals": ["after_setup_logger", "after_setup_task_logger"],
    }
)
def added_log_handlers(side):
    return logged(side, compare_logging="added", worker_redirect_stdouts_level="ERROR")


@scenario(
    {
        "lines": [
            "own: shop.tasks DEBUG said at debug",
            "own: shop.tasks INFO said by the task's logger",
            "own: shop.models WARNING said by another logger",
        ],
        "signals": ["setup_logging"],
    }
)
def own_logging(side):
    """With a receiver of `setup_logging`, Celery sets nothing up, and does not redirect `print`."""
    return logged(side, compare_logging="replaced")


@scenario(
    {
        "expected": ["ran", "errback KeyError", "FAILURE KeyError"],
        "unexpected": ["ran", "errback ValueError", "FAILURE ValueError"],
        "signals of expected": ["task_prerun", "task_failure", "task_postrun"],
        "logged as errors": ["unexpected"],
    },
    sentry={"Sentry": ["ValueError"]},
)
def throws(side):
    side.configure(compare_logging="added")
    side.start()
    side.send("fail", "expected", kwargs={"expected": True}, errback=True)
    side.send("fail", "unexpected", errback=True)
    side.ended("unexpected")
    side.stop()
    errors = [line.partition("[")[2].partition("]")[0] for line in side.notes("log") if " ERROR " in line]
    effects = histories(side, "expected", "unexpected") | signals_of(side, "expected")
    return effects | {"logged as errors": errors} | sentry_errors(side, 1)


@scenario(
    {
        "without a worker": None,
        "ping": {"ok": "pong"},
        "active": [["running", "wait", [], {"megabytes": 1}, True]],
        "scheduled": [["later", "quick"]],
        "reserved": [],
        "query_task": {"running": "active"},
        "queues": ["celery"],
        "registered": True,
        "processes": 2,
        "after the stop": None,
    }
)
def inspect(side):
    def ask(*question):
        [(node, answer)] = side.call("inspect", *question).items()
        assert node.startswith("celery@")
        return answer

    effects = {"without a worker": side.call("inspect", "active", timeout=0.2)}
    side.start(2)
    side.send("quick", "later", countdown=600)
    pid = side.begin("wait", "running", kwargs={"megabytes": 1})
    # A supervisor reports the pid of a new worker with its next heartbeat. Until then it is None.
    side.wait(lambda: ask("active")[0]["worker_pid"], "the active task has a pid")
    effects |= {
        "ping": ask("ping"),
        "active": [[t["id"], t["name"], t["args"], t["kwargs"], t["worker_pid"] == pid] for t in ask("active")],
        "scheduled": [[one["request"]["id"], one["request"]["name"]] for one in ask("scheduled")],
        "reserved": ask("reserved"),
        "query_task": {task_id: state for task_id, (state, _) in ask("query_task", "running", "unknown").items()},
        "queues": [queue["name"] for queue in ask("active_queues")],
        "registered": {"quick", "wait", "fail"} <= set(ask("registered")),
        "processes": ask("stats")["pool"]["max-concurrency"],
    }
    side.release("running")
    side.ended("running")
    side.stop()
    return effects | {"after the stop": side.call("inspect", "ping", timeout=0.2)}


@scenario({"purged": [3, 0], "a": ["PENDING"], "b": ["PENDING"], "later": ["PENDING"], "next": RAN})
def purge(side):
    side.send("quick", "a", "b")
    side.send("quick", "later", countdown=0.1)
    purged = [side.call("purge"), side.call("purge")]
    side.send("quick", "next", countdown=0.1)
    side.start()
    side.ended("next")
    side.finish()
    return {"purged": purged, **histories(side, "a", "b", "later", "next")}
