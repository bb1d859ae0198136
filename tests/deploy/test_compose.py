"""compose.yaml and its image: they start at the first try, and lose no job when they are stopped or killed."""

import contextlib
import http.client
import json
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import nats
import pytest
import yaml
from psycopg.conninfo import conninfo_to_dict

from supervisor.core.runtime import exit_codes
from tests.deploy.shipped import ROOT, documented_connections
from tests.deploy.stack import IMAGE, Stack, timed
from tests.support.pages import examples
from tests.support.sizes import within
from tests.support.waiting import wait_until

# The first test waits for an engine, images and a build.
pytestmark = [pytest.mark.deployment, pytest.mark.timeout(600)]

LARGEST_MB = 130  # over the base image, which may be a stand-in of any size
"""The limit of the image's size, its base included. It catches sudden growth."""

SHARED_FLEET: dict[str, Any] = {"replicas": 1, "concurrency": 100, "drain_timeout_s": 60}
"""Tests that follow each other use these settings, so only the first one starts a container."""

HELD_BY = """
select count(*)::int
  from supervisor.job
  join supervisor.session on session.id = job.lease
 where session.name like %s
"""


@pytest.fixture(autouse=True)
def _no_jobs(stack: Stack) -> Iterator[None]:
    yield
    stack.forget()


def get(url: str, **headers: str) -> tuple[int, str]:
    """Status and text of the first answer of a server that has started.

    Docker accepts a connection to a published port before the server listens, and then drops it. Prometheus answers
    503 for a while after that.
    """
    status, text = 0, ""

    def answered() -> bool:
        nonlocal status, text
        try:
            with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=10) as answer:
                status, text = answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            status, text = error.code, error.read().decode()
        except (OSError, http.client.HTTPException) as error:
            print(f"{url}: {error!r}")  # pytest shows it if the wait fails
            return False
        return status != 503

    wait_until(answered, 60.0, f"{url} answers")
    return status, text


class Prometheus:
    """The Prometheus of the profile `monitoring`."""

    def __init__(self, port: str) -> None:
        self._api = f"http://127.0.0.1:{port}/api/v1"

    def ask(self, path: str) -> Any:
        return json.loads(get(f"{self._api}/{path}")[1])["data"]

    def values(self, query: str) -> list[float]:
        return [float(one["value"][1]) for one in self.ask(f"query?query={quote(query)}")["result"]]

    def health_of_rules(self) -> set[str]:
        return {rule["health"] for group in self.ask("rules")["groups"] for rule in group["rules"]}


@pytest.fixture
def prometheus(stack: Stack) -> Iterator[Prometheus]:
    """It runs for one test only, with the shipped configuration but for shorter intervals."""
    path = stack.checkout / "deploy/compose/prometheus.yml"
    config = yaml.safe_load(path.read_text())
    config["global"] |= {"scrape_interval": "3s", "evaluation_interval": "3s"}
    path.write_text(yaml.safe_dump(config))
    stack.compose("--profile", "monitoring", "up", "--detach", "--no-deps", "prometheus")
    yield Prometheus(stack.env["PROMETHEUS_PORT"])
    stack.docker("stop", *stack.containers("prometheus"))


# -- the shipped file as it is


def test_up_from_a_clean_checkout_is_healthy_and_runs_the_labs_jobs(stack: Stack) -> None:
    for service, count in (("db", 1), ("supervisor", 2), ("dashboard", 1)):
        containers = stack.containers(service)
        assert len(containers) == count
        for container in containers:
            assert stack.inspect(container)["State"]["Health"]["Status"] == "healthy"
    for service in ("secrets", "migrate"):
        [container] = stack.containers(service)
        assert stack.inspect(container)["State"]["ExitCode"] == 0
    stack.wait_ready(2)

    stack.supervisor("enqueue", "email", '{"n": 1}')
    ids = [job for kind in ("email", "flaky", "slow") for job in stack.enqueue(kind, {"n": 1}, count=20)]
    broken = stack.enqueue("broken", {"n": 1}, max_attempts=3)
    wait_until(lambda: stack.statuses(ids) == {"done": 60}, 30.0, "the lab's jobs are done")
    wait_until(lambda: stack.statuses(broken) == {"dead": 1}, 30.0, "what always fails is dead")
    parents = json.loads(stack.supervisor("status", "--json"))["supervisors"]
    assert len({one["name"] for one in parents}) == 2


def test_the_dashboard_is_on_loopback_and_wants_its_token(stack: Stack) -> None:
    [container] = stack.containers("dashboard")
    ports = stack.inspect(container)["NetworkSettings"]["Ports"]["9180/tcp"]
    assert [one["HostIp"] for one in ports] == ["127.0.0.1"]
    url = f"http://127.0.0.1:{stack.env['DASHBOARD_PORT']}/"
    token = stack.exec(container, "cat", "/run/secrets/dashboard_token").strip()
    for headers in ({}, {"Authorization": f"Bearer {token[:-1]}x"}):
        assert 'type="password"' in get(url + "jobs", **headers)[1]
    status, page = get(url + "jobs", Authorization=f"Bearer {token}")
    assert status == 200
    assert 'type="password"' not in page
    stack.docker("stop", container)  # no later test needs it, nor its health checks


def test_a_replica_has_the_connections_that_the_operations_page_counts(stack: Stack) -> None:
    """Its formula is what people set max_connections by."""
    query = (
        "select count(*) filter (where application_name not like '% steps'), "
        "count(*) filter (where application_name like '% steps'), (select count(*) from supervisor.parent) "
        "from pg_stat_activity where application_name like 'pg-supervisor%' and application_name not like '%dashboard%'"
    )
    processes = 2
    expected = 2 * (documented_connections()["idle"] + processes)
    allowed = [[(expected, have_retried, 2)] for have_retried in range(2 * processes + 1)]
    wait_until(lambda: stack.rows(query) in allowed, 60.0, f"two idle replicas have {expected} connections")


def test_prometheus_scrapes_every_replica_and_has_its_rules(stack: Stack, prometheus: Prometheus) -> None:
    values = prometheus.values
    stack.enqueue("email", {"n": 1}, count=10)
    wait_until(lambda: values('up{job="supervisor"}') == [1.0, 1.0], 60.0, "both replicas are up")
    wait_until(lambda: sum(values("supervisor_jobs_total")) >= 10, 60.0, "finished jobs are in the series")
    wait_until(lambda: sum(values('supervisor_workers{state="ready"}')) == 4, 60.0, "all workers are in the series")
    wait_until(lambda: prometheus.health_of_rules() == {"ok"}, 60.0, "each rule was evaluated without an error")


def test_the_container_engine_shows_no_password(stack: Stack) -> None:
    password = stack.exec(stack.containers("db")[0], "cat", "/run/secrets/db_password")
    assert len(password) >= 32
    for service in ("db", "migrate", "supervisor", "dashboard"):
        for container in stack.containers(service):
            assert password not in json.dumps(stack.inspect(container))
            assert password not in stack.log(container)
    assert password not in stack.docker("history", "--no-trunc", IMAGE)


def test_the_service_is_process_1_and_neither_root_nor_able_to_write_nor_to_build(
    stack: Stack, report: Callable[[str], None]
) -> None:
    container = stack.containers("supervisor")[0]
    assert stack.exec(container, "id", "-u").strip() == "10001"
    assert stack.inspect(container)["Config"]["User"] == "10001:10001"
    words = stack.exec(container, "cat", "/proc/1/cmdline").split("\0")
    assert words[1:3] == ["/opt/supervisor/bin/supervisor", "run"]
    assert "ok" not in stack.exec(container, "sh", "-c", "(echo > /app/x && echo ok) 2> /dev/null || true")
    tools = stack.exec(container, "sh", "-c", "for t in cc gcc make rustc git; do command -v $t; done; true")
    assert tools == ""
    assert stack.exec(container, "cat", "/proc/1/status").split("CapEff:")[1].split()[0].strip("0") == ""
    layers = stack.docker("image", "inspect", "--format", "{{.Size}}", IMAGE)
    base = stack.docker("image", "inspect", "--format", "{{.Size}}", "python:3.15-slim")
    size, of_base = int(layers) / 1e6, int(base) / 1e6
    report(f"image: {size:.0f} MB, {size - of_base:.0f} of them over its base")
    assert size - of_base < LARGEST_MB


def test_the_container_is_healthy_once_it_was_ready_and_while_its_loop_turns(stack: Stack) -> None:
    """With the database away the service is not ready, and yet there is no reason to replace it."""
    container = stack.containers("supervisor")[0]
    look = ("python", "-IS", "/opt/supervisor/livez.py")
    [network] = stack.inspect(container)["NetworkSettings"]["Networks"].values()

    def readiness() -> int:
        with contextlib.closing(http.client.HTTPConnection(network["IPAddress"], 9090, timeout=30)) as page:
            page.request("GET", "/readyz")
            return page.getresponse().status

    wait_until(lambda: readiness() == 200, 30.0, "it is ready")
    stack.compose("stop", "db")
    try:
        wait_until(lambda: readiness() == 503, 30.0, "it says that it is not ready")
        assert '"status": "ok"' in stack.exec(container, *look)
    finally:
        stack.compose("up", "--detach", "--wait", "--no-deps", "db")
        stack.hang_up()
    wait_until(lambda: readiness() == 200, 30.0, "it is ready again")


def test_up_fails_for_handlers_that_cannot_start_and_the_old_replicas_go_on(stack: Stack) -> None:
    """A deploy of an image whose handlers miss a package, as the operations page does it: new ones beside the old."""
    stack.configure(replicas=1, mounted=False)
    up = ("up", "--detach", "--wait", "--no-deps", "supervisor")
    added = stack.checkout / "handlers" / "shop.py"

    def build(text: str) -> None:
        added.write_text(text)
        stack.compose("build", "supervisor")

    def beside(running: set[str]) -> tuple[str, ...]:
        return (*up, "--no-recreate", "--scale", f"supervisor={len(running) + 1}")

    old = set(stack.containers("supervisor"))
    build("# another release\n")
    stack.compose(*beside(old))
    assert old <= set(stack.containers("supervisor"))
    stack.compose(*up)
    new = set(stack.containers("supervisor"))
    assert len(new) == 1
    assert not old & new

    try:
        build("import a_package_that_nobody_installed\n")
        assert "supervisor" in stack.refused(*beside(new))
        assert new <= set(stack.containers("supervisor"))
        ids = stack.enqueue("email", {"n": 1}, count=5)
        wait_until(lambda: stack.statuses(ids) == {"done": 5}, 30.0, "the old replicas run jobs")
    finally:
        build("# another release\n")
    stack.compose(*up)  # the broken one goes


async def test_events_go_to_the_broker_and_come_back_as_jobs(stack: Stack, prometheus: Prometheus) -> None:
    """The profile `broker`: an event of a transaction is on a subject of NATS, and by the consume role a job."""
    stack.compose("--profile", "broker", "up", "--detach", "--wait", "nats", "relay")
    [relay] = stack.containers("relay")
    assert stack.inspect(relay)["State"]["Health"]["Status"] == "healthy"
    client = await nats.connect(f"nats://{stack.host('nats')}:4222")
    try:
        js = client.jetstream()
        await js.add_stream(name="ORDERS", subjects=["orders.>"])
        stack.change(
            replicas=1, mounted=False, consume_url="nats://nats:4222", consume="orders.created=email", consumer="shop"
        )
        for n in range(20):
            stack.rows("select supervisor.publish('orders.created', jsonb_build_object('n', %s::int), key => 'k')", n)
        done = "select count(*)::int from supervisor.history where kind = 'email'"
        wait_until(lambda: stack.value(done) == 20, 60.0, "each event was a job, and is done")
        wait_until(lambda: not stack.rows("select 1 from supervisor.outbox"), 30.0, "the relay has emptied the outbox")
        assert stack.value("select count(*)::int from supervisor.inbox") == 20
        assert (await js.stream_info("ORDERS")).state.messages == 20
        ordered = await js.subscribe("orders.created", ordered_consumer=True)
        assert [json.loads((await ordered.next_msg(timeout=10)).data)["n"] for _ in range(20)] == list(range(20))
    finally:
        await client.close()

    # Its page is scraped under a name of its own, and a stop is heard.
    query = 'supervisor_outbox_events_total{job="supervisor-relay",outcome="published"}'
    wait_until(lambda: prometheus.values(query) == [20.0], 60.0, "what was published is in the series")
    begun = time.monotonic()
    stack.compose("--profile", "broker", "stop", "relay")
    assert timed(begun) < within(10, busy_s=25)
    assert stack.inspect(relay)["State"]["ExitCode"] == exit_codes.OK
    stack.compose("--profile", "broker", "rm", "--force", "--stop", "relay", "nats")


def test_an_image_derived_as_the_containers_page_says_has_its_handlers(stack: Stack, tmp_path: Path) -> None:
    recipe, _ = examples("reference/containers.md", __file__)
    (tmp_path / "Dockerfile").write_text(recipe.code)
    (tmp_path / "requirements.txt").write_text("iniconfig==2.0.0\n")  # our own tests pin another version
    (tmp_path / "handlers").mkdir()
    (tmp_path / "handlers" / "__init__.py").write_text("import iniconfig\n")
    stack.docker("build", "--quiet", "--target", "runtime", "--tag", "pg-supervisor:runtime", ".", timeout_s=300)
    stack.docker("build", "--quiet", "--tag", "pg-supervisor:derived", str(tmp_path), timeout_s=300)
    look = "import handlers; from importlib.metadata import version; print(version('iniconfig'))"
    found = stack.docker("run", "--rm", "--entrypoint", "python", "pg-supervisor:derived", "-c", look).strip()
    assert found == "2.0.0"
    pins = stack.docker(
        "run", "--rm", "--entrypoint", "cat", "pg-supervisor:derived", "/opt/supervisor/constraints.txt"
    )
    [tested] = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if line.startswith("psycopg==")]
    assert tested in pins.splitlines()


def test_a_project_of_your_own_is_one_line_in_the_settings(stack: Stack, tmp_path: Path) -> None:
    """PROJECT names a folder: its handlers are those of the image, and what they need is installed."""
    (tmp_path / "requirements.txt").write_text("iniconfig\n")
    (tmp_path / "handlers").mkdir()
    (tmp_path / "handlers" / "shop.py").write_text(
        "import iniconfig\nfrom supervisor import handler\n\n\n"
        '@handler("shop.pack")\nasync def pack(n: int) -> None: ...\n'
    )
    stack.env |= {"PROJECT": str(tmp_path), "IMAGE": "pg-supervisor:project"}
    try:
        stack.compose("build", "supervisor")
        stack.change(replicas=1, mounted=False)
        ids = stack.enqueue("shop.pack", {"n": 1})
        wait_until(lambda: stack.statuses(ids) == {"done": 1}, 30.0, "its job is done")
        stack.rows("create table if not exists orders (id int)")
        assert stack.value("select relnamespace::regnamespace::text from pg_class where relname = 'orders'") == "public"
    finally:
        del stack.env["PROJECT"]
        stack.env["IMAGE"] = IMAGE


def test_the_ports_of_the_database_and_of_each_replica_can_be_published_on_loopback(stack: Stack) -> None:
    more = ("-f", "deploy/compose/ports.yaml")
    services = json.loads(stack.compose(*more, "config", "--format", "json"))["services"]
    for name, port in (("db", 5432), ("supervisor", 9090)):
        assert {(one["target"], one["host_ip"]) for one in services[name]["ports"]} == {(port, "127.0.0.1")}


def test_the_documented_connection_string_names_the_published_port(stack: Stack) -> None:
    _, command = examples("reference/containers.md", __file__)
    config = json.loads(stack.compose("-f", "deploy/compose/ports.yaml", "config", "--format", "json"))
    [port] = config["services"]["db"]["ports"]

    url = subprocess.check_output(["sh", "-c", command.code], cwd=stack.checkout, env=stack.env, text=True, timeout=60)

    published = {"host": port["host_ip"], "port": port["published"]}
    assert conninfo_to_dict(url.strip()) == conninfo_to_dict(stack.conninfo()) | published


# -- stopped


def test_a_stop_lets_running_jobs_finish_and_leaves_the_rest_untouched(
    stack: Stack, report: Callable[[str], None]
) -> None:
    """3 jobs of 4 s running and 30 claimed but not started, a grace of 30 s and more."""
    stack.change(replicas=1, concurrency=3, prefetch=30)
    [container] = stack.containers("supervisor")
    ids = stack.enqueue("d.sleep", {"seconds": 4}, count=33)
    wait_until(lambda: stack.statuses(ids) == {"running": 33}, 10.0, "3 run and 30 are claimed")
    begun = time.monotonic()
    stack.docker("stop", "--timeout", "30", container)  # the engine sends the signal at once; compose is slower
    took = timed(begun)
    assert stack.inspect(container)["State"]["ExitCode"] == exit_codes.OK
    assert stack.statuses(ids) == {"done": 3, "queued": 30}
    untouched = stack.value(
        "select count(*)::int from supervisor.job "
        "where attempts = 0 and crashes = 0 and lease is null and run_at <= now()"
    )
    assert untouched == 30
    assert took < within(10, busy_s=25)
    report(f"Stopped after {took:.1f} s, code 0: 3 done, 30 queued and untouched")


def test_a_deploy_that_replaces_the_database_too_cuts_no_job(stack: Stack) -> None:
    """Services stop before their database. Surplus replicas get their grace period too."""
    stack.change(replicas=2, concurrency=10, prefetch=0)
    ids = stack.enqueue("d.sleep", {"seconds": 3}, count=100)
    wait_until(lambda: stack.statuses(ids).get("running", 0) >= 20, 20.0, "both run")
    stack.env["MAX_CONNECTIONS"] = "120"  # any change of the database's part of the file, or of its image
    stack.hang_up()
    stack.change(deps=True, **SHARED_FLEET)
    assert stack.value("show max_connections") == "120"
    wait_until(lambda: stack.statuses(ids) == {"done": 100}, 120.0, "all are done")
    assert stack.value("select sum(crashes)::int from supervisor.jobs where id = any(%s)", ids) == 0
    cut = "select id, last_error from supervisor.jobs where id = any(%s) and last_error is not null"
    assert stack.rows(cut, ids) == []


def test_no_zombie_stays_when_jobs_leave_subprocesses_behind(stack: Stack) -> None:
    """Orphans come to process 1, which reaps what it never started."""
    stack.change(**SHARED_FLEET)
    [container] = stack.containers("supervisor")
    ids = stack.enqueue("d.litter", {"count": 5, "seconds": 0.5}, count=10)
    wait_until(lambda: stack.statuses(ids) == {"done": 10}, 20.0, "all jobs are done")

    def litter() -> list[str]:
        listed = stack.docker("top", container, "-o", "pid,ppid,stat,comm").splitlines()[1:]
        return [line for line in listed if "sleep" in line or line.split()[2].startswith("Z")]

    wait_until(lambda: litter() == [], 10.0, "what they left has ended and was reaped")


def test_a_service_with_too_short_a_grace_period_warns_in_the_container(stack: Stack) -> None:
    """A drain limit of 60 s, and the shipped grace of 45 s."""
    stack.change(**SHARED_FLEET)
    [container] = stack.containers("supervisor")
    wait_until(lambda: "grace.short" in stack.log(container), 30.0, "the warning is in the log")


def test_a_job_that_takes_all_memory_is_charged_alone_and_the_container_goes_on(stack: Stack) -> None:
    """The kernel may kill a whole container because of one process, so the service ends the largest worker first."""
    stack.env["MEMORY"] = "512m"
    try:
        stack.change(replicas=1, processes=2, concurrency=1)
        [container] = stack.containers("supervisor")
        sleeping = stack.enqueue("d.sleep", {"seconds": 8})
        fat = stack.enqueue("d.fat", {"seconds": 60}, max_crashes=2)
        wait_until(lambda: stack.statuses(fat) == {"dead": 1}, 60.0, "two crashes have buried it")
        wait_until(lambda: stack.statuses(sleeping) == {"done": 1}, 20.0, "its neighbour is done")
        assert stack.value("select crashes::int from supervisor.jobs where id = any(%s)", sleeping) == 0
        state = stack.inspect(container)
        assert (state["RestartCount"], state["State"]["OOMKilled"]) == (0, False)
        said = stack.compose("logs", "--no-log-prefix", "supervisor")
        assert said.count("the container's memory was nearly used up, and this worker had grown most") >= 2
        assert "the kernel reports an out-of-memory kill" not in said
    finally:
        del stack.env["MEMORY"]


def test_a_job_that_does_not_stop_is_given_up_at_the_drain_limit(stack: Stack, report: Callable[[str], None]) -> None:
    """Drain limit 5 s, a job that ignores its cancellation for 60 s."""
    stack.change(replicas=1, processes=2, concurrency=4, prefetch=0, drain_timeout_s=5)
    [container] = stack.containers("supervisor")
    stubborn = stack.enqueue("d.stubborn", {"seconds": 60})
    short = stack.enqueue("d.sleep", {"seconds": 2}, count=4)
    wait_until(lambda: stack.statuses([*stubborn, *short]) == {"running": 5}, 10.0, "all five run")
    begun = time.monotonic()
    stack.compose("stop", "supervisor")
    took = timed(begun)
    assert stack.inspect(container)["State"]["ExitCode"] == exit_codes.CUT
    assert stack.statuses(short) == {"done": 4}
    [row] = stack.rows("select status, attempts, crashes from supervisor.jobs where id = any(%s)", stubborn)
    assert row == ("queued", 0, 0)
    assert took < within(5 + 5, busy_s=25)
    report(f"Stopped after {took:.1f} s with a drain limit of 5 s; the job that ignored it is queued, uncharged")


def test_a_stop_during_startup_is_handled(stack: Stack) -> None:
    """Process 1 has no default for SIGTERM; without a handler from the start it would wait for the kill."""
    for pause in (0, 0.3, 0.6, 1.0):
        container = stack.docker("run", "--detach", "--env", "SUPERVISOR_DATABASE_URL=host=127.0.0.1", IMAGE).strip()
        try:
            time.sleep(pause)  # the moment of the stop is what differs
            begun = time.monotonic()
            stack.docker("stop", "--timeout", "30", container)
            assert timed(begun) < within(10, busy_s=25)
            assert stack.inspect(container)["State"]["ExitCode"] in (exit_codes.OK, 143)
        finally:
            stack.docker("rm", "--force", container)


def test_a_killed_container_is_taken_over_from_after_its_lease(stack: Stack, report: Callable[[str], None]) -> None:
    stack.change(replicas=2, concurrency=5, prefetch=0, lease_s=4)
    victim = stack.containers("supervisor")[0]
    name = stack.inspect(victim)["Config"]["Hostname"]
    ids = stack.enqueue("d.sleep", {"seconds": 2}, count=20)
    wait_until(lambda: stack.statuses(ids).get("running", 0) >= 10, 10.0, "both run")
    held = stack.value(HELD_BY, name + "/%")
    assert held
    stack.docker("kill", "--signal", "KILL", victim)
    begun = time.monotonic()

    wait_until(lambda: stack.value(HELD_BY, name + "/%") == 0, 15.0, "its leases have passed")
    took = timed(begun)
    wait_until(lambda: stack.statuses(ids) == {"done": 20}, 40.0, "the other one has done them all")
    assert 2.0 < took < within(4 + 3, busy_s=15)
    report(f"SIGKILL of a container: its {held} jobs were free again after {took:.1f} s (lease 4 s)")
