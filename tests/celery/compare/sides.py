"""The two ways to run application.py, behind one interface: Celery's own programs on Redis, and a supervisor."""

import json
import os
import signal
import subprocess
import time
from collections import defaultdict
from contextlib import contextmanager

from bench.tools.ports import free_port
from tests.support import logins, proc
from tests.support.service import ROOT, Service
from tests.support.waiting import wait_until

APP = "tests.celery.compare.application:app"
PATIENCE_S = 90
LEASE_S = 3
"""The supervisor's lease in the scenarios that must outlast one."""


class Side:
    """What a scenario can do and see. A scenario names each task by its id."""

    def __init__(self, place, python, sentry):
        place.mkdir()
        (place / "notes").touch()
        self.place, self.python, self.sentry = place, python, sentry
        self.settings = {}
        self.import_path = [ROOT]
        self._programs = {}
        self._ports = defaultdict(free_port)

    def configure(self, **settings):
        """Add settings of Celery. They apply to the programs that start from now on."""
        self.settings |= settings

    def env(self):
        return {
            "COMPARE_PLACE": str(self.place),
            "COMPARE_SETTINGS": json.dumps(self.settings),
            "PYTHONPATH": os.pathsep.join(map(str, self.import_path)),
            "SENTRY_DSN": self.sentry.dsn if self.sentry else "",
        }

    # -- the caller ---------------------------------------------------------------------

    def call(self, function, *arguments, **options):
        """Call a function of caller.py."""
        if "caller" not in self._programs:
            words = [self.python, "-m", "tests.celery.compare.caller"]
            self._spawn("caller", words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        caller = self._programs["caller"]
        print(json.dumps([function, arguments, options]), file=caller.stdin, flush=True)
        answer = caller.stdout.readline()
        assert answer, f"the caller has ended in {function}"
        return json.loads(answer)

    def restart_caller(self):
        self._kill("caller")

    def send(self, task, *task_ids, **options):
        for task_id in task_ids:
            self.call("send", task, task_id, **options)

    def begin(self, task, task_id, **options):
        """Send a task that waits for `release`, and return its pid when the worker reports it as active."""
        self.send(task, task_id, **options)
        return self.wait_active(task_id)

    def wait_active(self, task_id):
        self.wait_note(task_id, "started")
        self.wait(lambda: f"'{task_id}'" in repr(self.call("inspect", "active")), f"{task_id} is active")
        return self.pids(task_id)[0]

    def release(self, *task_ids):
        for task_id in task_ids:
            (self.place / f"release-{task_id}").touch()

    def ended(self, task_id):
        """Wait until a task has a final state, and return it."""
        self.wait(lambda: self.call("outcome", task_id) not in ("PENDING", "STARTED", "RETRY"), f"{task_id} ends")
        return self.call("outcome", task_id)

    # -- the notes ----------------------------------------------------------------------

    def all_notes(self):
        return [json.loads(line) for line in (self.place / "notes").read_text().split("\n")[:-1]]

    def notes(self, about):
        return [what for its, what, _ in self.all_notes() if its == about]

    def pids(self, about, what=None):
        return [pid for its, noted, pid in self.all_notes() if its == about and what in (None, noted)]

    def wait_note(self, about, what, count=1):
        self.wait(lambda: self.notes(about).count(what) >= count, f"{count} of the note {about}: {what}")

    def wait(self, fact, what):
        return wait_until(fact, PATIENCE_S, f"{type(self).__name__}: {what}")

    def set_clock(self, now):
        (self.place / "clock.new").write_text(now)
        (self.place / "clock.new").rename(self.place / "clock")

    # -- the programs -------------------------------------------------------------------

    def start(self, processes=1, *, beat=False, short_lease=False):
        """Start the workers, and wait until the application has received `worker_ready`."""
        before = self.notes("worker").count("worker_ready")
        self._start(processes, beat, short_lease)
        self.wait_note("worker", "worker_ready", before + 1)

    def stop(self):
        self.terminate()
        return self.wait_exit()

    def finish(self):
        """Stop the workers when they have done all that they will do, including any second run of a task."""
        self.stop()

    def start_redis(self, name):
        """Start a Redis that keeps its data over a restart, and return its URL."""
        (log := self.place / f"{name}.log").unlink(missing_ok=True)
        files = ["--dir", self.place, "--dbfilename", f"{name}.rdb"]
        self._spawn(name, ["redis-server", "--bind", "127.0.0.1", "--port", self._ports[name], *files])
        self.wait(lambda: "Ready to accept" in log.read_text(), "Redis is ready")
        return f"redis://127.0.0.1:{self._ports[name]}"

    def _spawn(self, name, words, **pipes):
        kept = {key: value for key, value in os.environ.items() if not key.startswith(("SUPERVISOR_", "CELERY_"))}
        with (self.place / f"{name}.log").open("a") as log:
            self._programs[name] = subprocess.Popen(
                list(map(str, words)), cwd=ROOT, env=kept | self.env() | self._caller_env(), text=True,
                start_new_session=True, **{"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **pipes},
            )  # fmt: skip

    def _caller_env(self):
        return {}

    def _kill(self, name):
        with self._programs.pop(name) as program:
            kill_session(program.pid)

    def close(self):
        for name in list(self._programs):
            self._kill(name)

    def report(self):
        """The notes and the logs, for a test that has failed."""
        files = [self.place / "notes", *sorted(self.place.glob("*.log"))]
        return "\n".join(f"--- {self.place.name}/{file.name}\n{file.read_text()[-5000:]}" for file in files)


def kill_session(session):
    """Kill a program with its children as a lost machine does: none of them sees the end of another."""
    for process in proc.in_session(session):
        proc.kill(process.pid, signal.SIGSTOP)
    wait_until(lambda: not [proc.kill(process.pid) for process in proc.in_session(session)], PATIENCE_S)


class OnRedis(Side):
    """`celery worker` with the prefork pool, and `celery beat`."""

    def open(self):
        self.configure(broker_url=self.start_redis("broker"), worker_lost_wait=0.5)
        self.configure(result_backend=self.start_redis("results"))  # Celery would lose a result during an outage

    def _start(self, processes, beat, _short_lease):
        celery = [self.python, "-m", "celery", "--app", APP]
        alone = ["--without-mingle", "--without-gossip", "--without-heartbeat"]
        self._spawn("worker", [*celery, "worker", "--loglevel", "INFO", "--concurrency", processes, *alone])
        if beat:
            self._spawn("beat", [*celery, "beat", "--loglevel", "INFO", "--schedule", self.place / "schedule"])

    def _running(self):
        return [name for name in ("worker", "beat") if name in self._programs]

    def terminate(self):
        for name in self._running():
            self._programs[name].terminate()

    def wait_exit(self):
        code = self._programs["worker"].wait(PATIENCE_S)
        for name in self._running():
            self._programs[name].wait(PATIENCE_S)
            self._kill(name)
        return code

    def kill(self):
        self.call("inspect", "ping")  # the worker has sent its acknowledgements when it answers
        for name in self._running():
            self._kill(name)
        # The next worker takes the messages of the killed one back at its start, and not after an hour.
        self.configure(broker_transport_options={"visibility_timeout": 1})
        time.sleep(1)

    @contextmanager
    def outage(self):
        self._programs["broker"].terminate()
        self._programs["broker"].wait(PATIENCE_S)
        yield
        self.start_redis("broker")


class OnSupervisor(Side):
    """`supervisor run --celery`, and callers, with the roles that the manual gives them."""

    def __init__(self, place, python, sentry, db):
        super().__init__(place, python, sentry)
        self.db = db
        self._services = []

    def open(self):
        self.configure(broker_transport="supervisor.celery:Transport", result_backend="supervisor.celery:Backend")

    def _caller_env(self):
        return {"SUPERVISOR_DATABASE_URL": logins.as_login(self.db, self.db.conninfo, "producer")}

    def _start(self, processes, _beat, short_lease):
        settings = {"processes": processes, "lease_s": LEASE_S if short_lease else None}
        self._services.append(Service(self.db, handlers="", celery=APP, python=self.python, env=self.env(), **settings))
        self._services[-1].start()
        self._services[-1].wait_ready(PATIENCE_S)

    def finish(self):
        self.db.wait_for("select count(*) from supervisor.job", 0, PATIENCE_S)
        super().finish()

    def terminate(self):
        self._services[-1].send(signal.SIGTERM)

    def wait_exit(self):
        return self._services[-1].wait_exit(PATIENCE_S)

    def kill(self):
        kill_session(self._services[-1].parent_pid)

    @contextmanager
    def outage(self):
        self.db.server.stop()
        yield
        self.db.server.start()

    def close(self):
        super().close()
        for service in self._services:
            service.close()

    def report(self):
        return "\n".join([super().report(), *(service.tail() for service in self._services)])
