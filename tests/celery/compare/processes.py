"""Scenarios in which processes end: recycling, kills, an outage, a deploy, and a restart of beat."""

import time

from tests.celery.compare.scenario import FINISHED, RAN, histories, scenario, sentry_errors
from tests.celery.compare.sides import LEASE_S
from tests.support import packages, proc

BORN, GONE = "worker_process_init", "worker_process_shutdown"
ONCE = ("celeryd_init", "worker_init", "celeryd_after_setup", "worker_ready", "worker_shutting_down", "worker_shutdown")


def lives(side, *task_ids):
    """For each process that has run one of these tasks: its signals and its tasks, in order."""
    found = {side.pids(task_id)[0]: [] for task_id in task_ids}
    for about, what, pid in side.all_notes():
        if pid in found and (about == "worker" or (about in task_ids and what in ("ran", "finished"))):
            found[pid].append(what if about == "worker" else about)
    return list(found.values())


def sent_once(side):
    return [name for name in side.notes("worker") if name in ONCE]


@scenario(
    {
        "processes": [[BORN, "a", "b", "c", GONE], [BORN, "d", "e", "f", GONE], [BORN, "g", GONE]],
        "states": ["SUCCESS", "SUCCESS", "SUCCESS", "SUCCESS", "SUCCESS", "FAILURE ValueError", "SUCCESS"],
        "signals": list(ONCE),
    },
    sentry={"Sentry": ["ValueError"]},
)
def recycling_by_count(side):
    """The last task of the first process is slow. That of the second fails, and Sentry must still hear of it."""
    side.configure(worker_max_tasks_per_child=3)
    for task_id in "abcdefg":
        side.send({"c": "wait", "f": "fail"}.get(task_id, "quick"), task_id)
    side.start()
    side.wait_note("c", "started")
    time.sleep(2)
    side.release("c")
    states = [side.ended(task_id) for task_id in "abcdefg"]
    side.stop()
    return {"processes": lives(side, *"abcdefg"), "states": states, "signals": sent_once(side)} | sentry_errors(side, 1)


@scenario({"processes": [[BORN, "small", "large", GONE], [BORN, "next", "last", GONE]], "large": FINISHED})
def recycling_by_memory(side):
    side.configure(worker_max_memory_per_child=250_000)
    side.start()
    side.send("quick", "small")
    side.begin("wait", "large", kwargs={"megabytes": 300})
    side.send("quick", "next", "last")
    time.sleep(3)  # the process is over its limit for all this time
    side.release("large")
    side.ended("last")
    side.stop()
    return {"processes": lives(side, "small", "large", "next", "last"), **histories(side, "large")}


@scenario(
    {
        "default": ["started", "errback WorkerLostError", "FAILURE WorkerLostError"],
        "late": ["started", "FAILURE WorkerLostError"],
        "requeued": ["started", *FINISHED],
        "bystander": FINISHED,
        "signals of default": ["task_prerun", "task_failure"],
    },
    differs={"acks_late": {"late": ["started", *FINISHED]}},
)
def kill_of_a_task_process(side):
    side.start(4)
    side.begin("wait", "bystander")
    pids = [
        side.begin("wait", "default", errback=True),
        side.begin("wait_late", "late"),
        side.begin("wait_requeued", "requeued"),
    ]
    for pid in pids:
        proc.kill(pid)
    side.release("default", "late", "requeued")
    for task_id in ("default", "late", "requeued"):
        side.ended(task_id)
    side.release("bystander")
    side.ended("bystander")
    side.stop()
    tasks = histories(side, "default", "late", "requeued", "bystander")
    return tasks | {"signals of default": side.notes("signals of default")}


WAITING = [f"waiting {number}" for number in range(6)]


@scenario(
    {"default": ["started", "PENDING"], "late": ["started", *FINISHED], **dict.fromkeys(WAITING, RAN)},
    differs={"acks_late": {"default": ["started", "FAILURE WorkerLostError"]}},
)
def kill_of_everything(side):
    """Short tasks come first, so that both sides have reason to fetch the waiting tasks ahead."""
    side.send("quick", *(f"before {number}" for number in range(20)))
    side.send("wait", "default")
    side.send("wait_late", "late")
    side.send("quick", *WAITING)
    side.start(2, short_lease=True)
    side.wait_active("default")
    side.wait_active("late")
    side.kill()
    side.release("default", "late")
    side.start(2)
    for task_id in ("late", *WAITING):
        side.ended(task_id)
    side.finish()
    return histories(side, "default", "late", *WAITING)


@scenario({"ends inside": FINISHED, "ends after": FINISHED, "next": RAN})
def outage(side):
    """Redis or PostgreSQL is down for more than two of the supervisor's leases.

    No task waits meanwhile, because Celery 5.7's worker can crash if it holds a prefetched task when Redis goes down.
    """
    side.start(2, short_lease=True)
    side.begin("wait", "ends inside")
    side.begin("wait", "ends after")
    side.call("inspect", "ping")
    with side.outage():
        time.sleep(LEASE_S)
        side.release("ends inside")
        time.sleep(1.5 * LEASE_S)
    side.restart_caller()
    side.ended("ends inside")
    side.send("quick", "next")
    side.ended("next")
    time.sleep(LEASE_S)  # the supervisor has time to see that the lease has passed
    side.release("ends after")
    side.ended("ends after")
    side.finish()
    return histories(side, "ends inside", "ends after", "next")


@scenario(
    {
        "the end": ["worker_shutting_down", "finished", "finally", GONE, "worker_shutdown"],
        "exit code": 0,
        "started by the old worker": [],
        "running": FINISHED,
        **dict.fromkeys(WAITING, RAN),
    }
)
def deploy(side):
    side.start()
    side.begin("wait", "running")
    side.send("quick", *WAITING)
    before = len(side.all_notes())
    side.terminate()
    side.wait_note("worker", "worker_shutting_down")
    time.sleep(1)
    side.release("running")
    effects = {
        "exit code": side.wait_exit(),
        "the end": [what for about, what, _ in side.all_notes()[before:] if about in ("worker", "running")],
        "started by the old worker": [task_id for task_id in WAITING if side.notes(task_id)],
    }
    side.start()
    for task_id in WAITING:
        side.ended(task_id)
    return effects | histories(side, "running", *WAITING)


def runs_until(side, now):
    """Set the clock of the schedule, let beat and the worker act on it, and return how often it has fired."""
    side.set_clock(now)
    side.wait_note("clock", now, side.notes("clock").count(now) + 15)
    side.send("quick", now)
    side.ended(now)
    return side.notes("beat").count("fired")


@scenario(
    {"runs": [0, 1, 1, 2, 2], "beat_init": 3, "beat runs tasks": False},
    sentry={"check-ins": ["in_progress", "in_progress", "ok", "ok"]},
)
def restart_of_beat(side):
    """A task is due at 3:00 in Tokyo. It does not fire again after a restart, and a missed run is made up once."""
    side.configure(compare_nightly=True, timezone="Asia/Tokyo", beat_max_loop_interval=0.1)
    side.set_clock("2030-01-01 02:59")
    side.start(beat=True)
    runs = [runs_until(side, "2030-01-01 02:59"), runs_until(side, "2030-01-01 03:01")]
    side.stop()
    side.start(beat=True)
    runs.append(runs_until(side, "2030-01-01 12:30"))  # 3:00 in UTC has passed
    side.stop()
    side.set_clock("2030-01-03 04:00")
    side.start(beat=True)
    runs += [runs_until(side, "2030-01-03 04:00"), runs_until(side, "2030-01-03 05:00")]
    side.stop()
    effects = {
        "runs": runs,
        "beat_init": side.notes("worker").count("beat_init"),
        "beat runs tasks": bool(set(side.pids("worker", "beat_init")) & set(side.pids("beat"))),
    }
    if side.sentry:
        side.wait(lambda: len(side.sentry.items("check_in")) >= 4, "Sentry has four check-ins")
        effects["check-ins"] = sorted(one["status"] for one in side.sentry.items("check_in"))
    return effects


EACH_SECOND = {"often": {"task": "scheduled", "schedule": 1.0}}


@scenario({"beat_init": 1, "fires": True})
def beat_beside_recycling(side):
    side.configure(beat_schedule=EACH_SECOND, worker_max_tasks_per_child=1)
    side.start(beat=True)
    side.wait_note("beat", "fired", 3)
    side.stop()
    return {"beat_init": side.notes("worker").count("beat_init"), "fires": len(set(side.pids("beat"))) >= 3}


@scenario({"fired by each beat": [True, True], "beat_init": 2})
def restart_of_redbeat(side):
    """RedBeat holds a lock in Redis for an hour. The next beat can fire only if the last one has released it."""
    side.import_path += [packages.beside(pin) for pin in ("celery-redbeat==2.4.2", "tenacity==9.3.0")]
    side.configure(beat_schedule=EACH_SECOND, beat_scheduler="redbeat.RedBeatScheduler", beat_max_loop_interval=1)
    side.configure(redbeat_redis_url=side.start_redis("redbeat"), redbeat_lock_timeout=3600)
    fired = []
    for _ in range(2):
        before = side.notes("beat").count("fired")
        side.start(beat=True)
        side.wait_note("beat", "fired", before + 5)
        side.stop()
        fired.append(side.notes("beat").count("fired") > before)
    return {"fired by each beat": fired, "beat_init": side.notes("worker").count("beat_init")}
