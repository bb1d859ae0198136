"""What is the application's stays the application's, and each patch can be switched off."""

import json
import signal

import pytest

from supervisor.core.runtime import exit_codes
from tests.support import proc
from tests.support.jobs import enqueue, job
from tests.support.leaving_handlers import MODULES
from tests.support.service import ROOT
from tests.support.waiting import wait_until
from tests.support.watched_jobs import cancel, runs, started, until
from tests.support.written_handlers import application, run

LOOK = """
import json

@handler("look", max_attempts=1)
def looking() -> None:
    (HERE / "seen").write_text(json.dumps(look()))
"""


@pytest.fixture
def look(db, service, tmp_path):
    """Start a service without other handlers than those of *code*. Returns it, and what `look()` returns in a job."""

    def begin(code, env=None, **settings):
        options = application(tmp_path, code)
        with (tmp_path / "shop.py").open("a") as file:
            file.write(LOOK)
        one = service(processes=1, handlers="shop", env=options["env"] | (env or {}), **settings)
        [job_id] = enqueue(db, "look")
        wait_until(lambda: job(db, job_id)["status"] in ("done", "dead"), 60)
        assert job(db, job_id)["last_error"] is None
        return one, json.loads((tmp_path / "seen").read_text())

    return begin


REPLACED = """
    import functools, os, sys, time, types, supervisor

    def ours(value):
        value = value.func if type(value) is functools.partial else value
        return type(value) in (types.FunctionType, types.MethodType) and (
            getattr(value, "__globals__", {}).get("__name__", "").startswith("supervisor.")
        )

    def look():
        modules = {name: one for name, one in sys.modules.items() if name.split(".")[0] in sys.stdlib_module_names}
        classes = {
            f"{name}.{key}": one for name, module in modules.items() for key, one in vars(module).items()
            if isinstance(one, type) and one.__module__ == name
        }
        owners = modules | classes
        return sorted(f"{name}.{key}" for name in owners for key, one in vars(owners[name]).items() if ours(one))

    @handler("hang", timeout=0.2, max_attempts=1)
    def hang() -> None:
        time.sleep(300)

    @handler("crash")
    def crash() -> None:
        if not (HERE / "crashed").exists():
            (HERE / "crashed").touch()
            os.kill(os.getpid(), 9)
"""


def test_without_a_job_only_the_starts_of_subprocesses_are_wrapped_and_two_hooks_set(look):
    one, seen = look(REPLACED)
    assert seen == [
        *("multiprocessing.util.spawnv_passfds", "os.posix_spawn", "os.system"),
        *("subprocess.Popen.wait", "subprocess._fork_exec", "sys.unraisablehook", "threading.excepthook"),
    ]
    assert one.events("patch.broken") == []


def test_with_all_patches_off_jobs_run_time_out_and_survive_a_crash(db, look):
    one, seen = look(REPLACED, patches_off="all", kill_after_s=0.2, retry_base_s=0.01)
    assert seen == []
    until(db, *enqueue(db, "crash"), "done")
    [hung] = enqueue(db, "hang")
    until(db, hung, "dead")
    assert job(db, hung)["last_error"].startswith("timeout")
    assert one.stop() == exit_codes.OK


def test_a_patch_that_a_start_hook_breaks_is_named(look):
    one, _ = look("""
        import os, posix

        look = dict

        @on_worker_start
        def neighbour() -> None:
            os.system = posix.system
    """)
    assert one.wait_event("patch.broken")["patch"] == "programs"


def test_each_patch_that_the_application_breaks_is_named(look):
    one, _ = look("""
        import atexit, random, sys, threading, types

        look = dict
        atexit.register = atexit.register.__wrapped__
        random.Random.seed = random.Random.seed.__wrapped__

        @on_worker_start
        def neighbour() -> None:
            threading.excepthook = threading.__excepthook__
            sys.modules["pg_supervisor.errors"] = types.ModuleType("a_second_copy")
            sys.modules["__main__"] = types.ModuleType("__mp_main__")
    """)
    assert one.stop() == exit_codes.OK
    named = {line["patch"] for line in one.events("patch.broken")}
    assert named == {"exit_functions", "seeds", "uncaught_errors", "namesake", "worker_processes"}


def test_wrappers_take_what_their_functions_take(look):
    _, seen = look("""
        import os, pickle, shutil, subprocess

        def look():
            os.putenv("CODE", "5")
            functions = [os.system, os.posix_spawn, os.chdir, subprocess.Popen.wait]
            return [
                os.system(Path(shutil.which("false"))), os.system(command=b"exit $CODE"),
                subprocess.Popen.wait(self=subprocess.Popen("true"), timeout=60),
                pickle.loads(pickle.dumps(functions)) == functions,
            ]
    """)
    assert seen == [1 << 8, 5 << 8, 0, True]


def test_the_applications_signal_handlers_hooks_and_seeds_are_kept(look):
    _, seen = look("""
        import ctypes, numpy.random, random, signal, sys, threading

        libc = ctypes.CDLL(None)
        IN_C = (signal.SIGURG, signal.SIGUSR2, 59)
        for number in IN_C:
            libc.signal(number, libc.srand)
        signal.signal(signal.SIGHUP, print)
        threading.excepthook = sys.unraisablehook = print
        numpy.random.seed(7)

        @on_worker_start
        def seed() -> None:
            random.seed(7)

        def handled(number):
            libc.srand(number)
            expected = libc.rand()
            signal.raise_signal(number)
            return libc.rand() == expected

        def look():
            return {
                **{int(number): handled(number) for number in IN_C},
                "hooks": signal.getsignal(signal.SIGHUP) is threading.excepthook is sys.unraisablehook is print,
                "numpy": numpy.random.random() == numpy.random.RandomState(7).random(),
                "random": random.random() == random.Random(7).random(),
            }
    """)
    assert all(seen.values()), seen


@pytest.mark.parametrize("when", ["import", "import in the worker", "start hook"])
def test_data_that_the_application_redacts_reaches_neither_log_nor_database(db, look, when):
    one, _ = look(f"""
        import logging, socket, structlog

        class Hiding(logging.Formatter):
            def format(self, record):
                return super().format(record).replace("hush", "[gone]")

        def set_up() -> None:
            console = logging.StreamHandler()
            console.setFormatter(Hiding())
            logging.basicConfig(level="INFO", handlers=[console], force={when == "start hook"})
            hide = lambda _, __, line: line | dict(pin="[gone]")
            structlog.configure([hide, structlog.processors.JSONRenderer()])

        on_worker_start(set_up) if {when == "start hook"} else set_up()
        unshared = {when == "import in the worker"} and socket.socketpair()

        def look():
            logging.getLogger("shop").info("pin %s", "hush")
            structlog.get_logger().info("paid", pin="hush")
    """)
    assert one.stop() == exit_codes.OK
    assert [line["job_id"] for line in one.events("pin [gone]")] == [1]
    assert [(line["job_id"], line["pin"]) for line in one.events("paid")] == [(1, "[gone]")]
    assert "pin" not in one.wait_event("worker.draining")
    kept = str(db.rows("select * from supervisor.run_log"))
    assert (kept.count("[gone]"), "hush" in kept) == (2, False)


def test_a_subprocess_in_a_session_of_its_own_outlives_the_worker(look):
    code = """
        import multiprocessing
        from subprocess import DEVNULL, Popen, check_output

        def look():
            leader = Popen(["sleep", "300"], start_new_session=True, stdout=DEVNULL, stderr=DEVNULL).pid
            orphan = int(check_output("sleep 300 > /dev/null 2>&1 & echo $!", shell=True, start_new_session=True))
            return multiprocessing.get_start_method(allow_none=True), [leader, orphan, Popen(["sleep", "300"]).pid]
    """
    one, (chosen, pids) = look(code)
    try:
        assert one.stop() == exit_codes.OK
        assert (chosen, list(filter(runs, pids))) == (None, pids[:1])
    finally:
        for pid in filter(runs, pids):
            proc.kill(pid, signal.SIGKILL)


def test_a_seed_that_an_import_gave_stays(look):
    code = """
        import numpy

        numpy.random.seed(7)
        look = lambda: numpy.random.random() == numpy.random.RandomState(7).random()
    """
    _, is_fixed = look(code)
    assert is_fixed


@pytest.mark.parametrize(("settings", "warnings"), [({}, 0), ({"log_level": "debug"}, 1)])
def test_levels_of_the_application_hide_lines_and_warn_if_they_contradict_the_setting(look, settings, warnings):
    code = """
        import logging

        logging.basicConfig(level="WARNING")
        logging.root.handlers[0].setLevel("ERROR")
        look = lambda: logging.getLogger("shop").info("imported")
    """
    one, _ = look(code, **settings)
    assert one.stop() == exit_codes.OK
    assert (len(one.events("imported")), len(one.events("log.level_overridden"))) == (0, warnings)


HIDING_SETUPS = {
    "RequireDebugTrue": """
        import django, logging
        from django.conf import settings

        settings.configure(LOGGING={
            "version": 1,
            "filters": {"debug": {"()": "django.utils.log.RequireDebugTrue"}},
            "handlers": {"console": {"class": "logging.StreamHandler", "filters": ["debug"]}},
            "root": {"handlers": ["console"], "level": "INFO"},
        })
        django.setup()
        look = lambda: logging.getLogger("shop").error("imported")
    """,
    "structlog": """
        import logging, structlog

        structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
        look = lambda: structlog.get_logger("shop").info("imported")
    """,
}


@pytest.mark.parametrize("setup", HIDING_SETUPS)
def test_other_settings_that_hide_lines_are_treated_like_levels(look, setup):
    one, _ = look(HIDING_SETUPS[setup], log_level="info")
    assert one.stop() == exit_codes.OK
    warnings = [setup in event["reason"] for event in one.events("log.level_overridden")]
    assert (len(one.events("imported")), warnings) == (0, [True])


def test_a_level_that_a_start_hook_sets_applies(look):
    code = """
        import logging
        from supervisor import on_worker_start

        @on_worker_start
        def quiet():
            logging.basicConfig(level="WARNING", force=True)

        look = lambda: [logging.getLogger("shop").log(level, "line") for level in (logging.INFO, logging.ERROR)]
    """
    one, _ = look(code)
    assert one.stop() == exit_codes.OK
    assert [event["level"] for event in one.events("line")] == ["error"]


def test_gevent_may_patch_in_the_views_of_django(look, tmp_path):
    (tmp_path / "urls.py").write_text("from gevent import monkey\nmonkey.patch_all()\nurlpatterns = []")
    _, seen = look("""
        import sys
        from django.conf import settings

        settings.configure(ROOT_URLCONF="urls")
        import supervisor.django.handlers

        def look():
            return sys.modules["urls"].monkey.is_module_patched("socket")
    """)
    assert seen is False


def test_the_directory_comes_back_in_a_worker_that_is_never_idle(db, service, tmp_path):
    one = service(handlers=MODULES, processes=1)
    [long] = enqueue(db, "l.program", {"way": "run"})
    started(one, long)
    assert run(db, "l.directory", go_to=str(tmp_path)) == [str(tmp_path)]
    [later] = enqueue(db, "l.program", {"way": "run"})
    started(one, later)
    cancel(db, long)
    assert run(db, "l.directory") == [str(ROOT)]
    assert run(db, "l.directory", go_to=str(tmp_path)) == [str(tmp_path)]
    assert run(db, "l.directory") == [str(ROOT)], "from the second change on, it waits for no other job"
    cancel(db, later)


@pytest.mark.parametrize(("level", "expected"), [(None, "INFO"), ("WARNING", "WARNING")])
def test_the_level_of_the_service_applies_unless_the_application_sets_one(look, level, expected):
    _, seen = look(f"""
        import logging

        logging.basicConfig(level={level!r})
        look = lambda: logging.getLevelName(logging.root.level)
    """)
    assert seen == expected


def test_a_later_directory_lasts_as_long_as_the_jobs_that_chose_it(db, service, tmp_path):
    code = """
        import os, time
        from os import chdir, fchdir

        @handler("stay", max_attempts=1)
        def stay(name: str, by: str = "") -> None:
            if by:
                chdir(bytes(HERE)) if by == "path" else fchdir(os.open(HERE, os.O_RDONLY))
            (HERE / f"{name}.began").touch()
            while not (HERE / f"{name}.end").exists():
                time.sleep(0.01)
            (HERE / name).write_text(os.getcwd())
    """
    service(processes=1, **application(tmp_path, code))

    def begin(name, by=""):
        [job_id] = enqueue(db, "stay", {"name": name, "by": by})
        wait_until((tmp_path / f"{name}.began").exists, 60)
        return name, job_id

    def end(name, job_id):
        (tmp_path / f"{name}.end").touch()
        until(db, job_id, "done")
        return (tmp_path / name).read_text()

    end(*begin("alone", "path"))
    bystander, first, second = begin("bystander"), begin("first", "path"), begin("second", "descriptor")
    assert [end(*first), end(*second), end(*bystander)] == [str(tmp_path), str(tmp_path), str(ROOT)]
