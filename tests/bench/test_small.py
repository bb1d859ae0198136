"""Every bench runs to its end at a tiny size, and what it says hangs together; how fast anything is, is not judged."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from unittest.mock import patch

import pytest

from bench.tools.option_rows import ROWS
from bench.tools.readme import BEGIN, END
from bench.tools.server import BenchServer
from supervisor.core.model.handler import _registry
from tests.support import servers, warm
from tests.support.sizes import FULL

ROOT = Path(__file__).parents[2]

# The bench, its size, and what it promises to show.
SMALL: dict[str, tuple[str, set[str] | None]] = {
    "ordinary": (
        "--loads compute,mix,orm,short-transaction --delay-ms 1 --scale 0.05 --rounds 1 --processes 1",
        {"ordinary-compute-1-urgent"},
    ),
    "drawn": ("--workloads 1 --seconds 0.2 --processes 1", {"drawn-off"}),
    "inserts": ("--scale 0.02 --rounds 1 --processes 1", set()),
    "options": (
        "--jobs 40 --rounds 1 --processes 1 --no-trips",
        {f"options-{name}" for name, row in ROWS.items() if row.least},
    ),
    "features": ("--rows order-one,django,django-connect --jobs 20 --rounds 1 --processes 1", set()),
    "costs": ("--only empty --jobs 20 --cpu", set()),
    "latency": ("--jobs 20 --rounds 1 --processes 1", {"latency-bare"}),
    "arrivals": ("--rates 50 --seconds 0.4 --rounds 1 --processes 1 --delay-ms 1", set()),
    "pinned": ("--jobs 3000 --probes 20 --processes 1", {"pinned-ratio", "pinned-rate", "pinned-p99"}),
    "fleet": ("--sizes 1,2 --seconds 0.5 --settle 0.2 --versus none", set()),
    "workflows": ("--orders 10 --rounds 1 --processes 1", set()),
    "answers": ("--items 3 --rounds 1 --processes 1", set()),
    "enqueue": (
        "--singles 20 --bulk 500 --rounds 1 --writers 1 --seconds 1",
        {"enqueue-writers", "enqueue-copy"},
    ),
    "idle": ("--seconds 2 --settle 1 --waiting 20 --processes 1", {"idle-queries", "idle-cpu", "idle-connections"}),
    "sustained": (
        "--minutes 0.05 --partitions 2 --processes 1",
        {"sustained-rate", "sustained-hot", "sustained-growth", "sustained-vacuum", "sustained-pause"},
    ),
    "steps": ("--jobs 20 --rounds 1 --kills 1 --waits 1 --processes 2 --against none", {"steps-kill", "steps-wake"}),
    "isolated": ("--jobs 5 --rounds 1 --processes 1 --alone", set()),
    "growth": ("--rows gathers,sql-enqueue,family-page --scale 0.01 --snapshot old", {"growth"}),
    "celery": ("--jobs 50 --pickups 2 --rounds 1 --processes 1", set()),
}
# At the default size, these options replace those above.
SMALLER = {
    "pinned": "--jobs 1500",
    "idle": "--seconds 0.5 --settle 0.2",
}
# These benches run flat out for a fixed time. They mostly wait if each commit takes so many microseconds.
COMMIT_DELAY_US = {"enqueue": 3_000, "sustained": 10_000}
# Sizes that no option sets.
SMALL_CONSTANTS = {
    "bench.pinned.BEYOND": 100,
    "bench.pinned._TIMES": 2,
    "bench.isolated._PICKUPS": 2,
    "bench.tools.calls._ROUNDS": 1,
    "bench.tools.calls._WARM": 5,
    "bench.tools.care._OLD_ROWS": 500,
    "bench.sustained._ADDED": 1_000,
    "bench.sustained._QUEUED": 3_000,
    "bench.sustained.SETTINGS": {"concurrency": 10, "prefetch": 10},
}


@pytest.fixture
def place(open_dir: Path) -> Path:
    return open_dir


@pytest.fixture(scope="module")
def bench_server() -> Iterator[BenchServer]:
    with BenchServer(servers.place()) as server:
        yield server


@pytest.fixture
def bench(
    bench_server: BenchServer, place: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Callable[..., str]]:
    """Run the command in this process, so that all benches share one server and one import of matplotlib."""
    from bench.__main__ import main

    monkeypatch.setattr("bench.tools.ground.BenchServer", lambda _: contextlib.nullcontext(bench_server))
    monkeypatch.setattr(subprocess, "Popen", warm.Popen)
    monkeypatch.setattr(tempfile, "tempdir", str(place))
    for name, value in ({} if FULL else SMALL_CONSTANTS).items():
        monkeypatch.setattr(name, value)

    def run(*words: object) -> str:
        monkeypatch.setattr(sys, "argv", ["bench", *map(str, words)])
        assert main() == 0
        return capsys.readouterr().out

    on_sigterm = signal.getsignal(signal.SIGTERM)
    with patch.dict(_registry):  # a bench declares kinds such as "fails", which later tests use too
        yield run
    signal.signal(signal.SIGTERM, on_sigterm)
    configure(bench_server, "reset all")  # the bench idle, for one, makes it log every statement


def configure(server: BenchServer, *changes: str) -> None:
    for change in changes:
        server.execute(f"alter system {change}")
    server.execute("select pg_reload_conf()")


@pytest.mark.slow
@pytest.mark.parametrize("name", SMALL)
def test_a_bench_runs_to_its_end(name: str, bench: Callable[..., str], bench_server: BenchServer, place: Path) -> None:
    size, keys = SMALL[name]
    if not FULL:
        size += f" {SMALLER.get(name, '')}"
        configure(bench_server, "set commit_siblings = 0", f"set commit_delay = {COMMIT_DELAY_US.get(name, 0)}")
    found = json.loads(bench(name, "--json", *size.split(), "--chart", place / "chart.svg"))

    assert found["bench"] == name
    assert found["line"].lower().startswith(f"{name}: ")
    assert found["machine"]["cores"] >= 1
    if keys is not None:
        assert {one["key"] for one in found["shown"]} == keys
    for one in found["shown"]:
        assert one["wanted"]
        assert any(letter.isdigit() for letter in one["measured"])
        assert isinstance(one["reached"], bool)
    assert list(place.glob("bench-*")) == [], "the files of its services are gone"


@pytest.mark.slow
def test_round_trips_are_counted_and_each_takes_the_delay(bench: Callable[..., str]) -> None:
    words = "options --json --rows order-floor --jobs 50 --rounds 1 --delay-ms 0,5"
    runs = json.loads(bench(*words.split()))["by_delay_ms"]
    [near], [far] = (runs[delay]["rounds"]["order-floor"] for delay in ("0", "5"))
    assert near["trips"] == far["trips"] == 2
    assert far["rate"] < 1 / (2 * 0.0049)


@pytest.mark.slow
def test_a_row_whose_jobs_do_not_have_their_effect_gives_no_figure(
    bench: Callable[..., str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(ROWS, "bulk-unique", replace(ROWS["bulk-unique"], options={}))
    monkeypatch.setattr("bench.tools.stage._EFFECTS_S", 0)
    with pytest.raises(RuntimeError, match="have not done what they should"):
        bench("options", "--rows", "bulk-unique", "--jobs", "10")


def test_every_bench_has_a_test() -> None:
    from bench.__main__ import BENCHES

    elsewhere = {"drain", "crash"}  # tests/e2e/test_bench.py
    assert BENCHES.keys() == SMALL.keys() | elsewhere


@pytest.mark.slow
def test_the_suite_makes_the_page_of_what_it_measured(
    bench: Callable[..., str], bench_server: BenchServer, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The first bench has a server of its own. At the default size, the other two share one.
    own = iter([True, FULL, FULL])
    shared = contextlib.nullcontext(bench_server)
    monkeypatch.setattr(
        "bench.tools.ground.BenchServer", lambda directory: BenchServer(directory) if next(own) else shared
    )
    page, readme = place / "page.md", place / "README.md"
    kept = "| [Backlog of empty jobs](#drain) | 1/s | kept | 2/s | **0.50 x** (0.40 to 0.60) |"
    readme.write_text(f"before\n{BEGIN}\nold figures\n{END}\nafter\n")
    page.write_text(f"# Benchmarks\n\n{kept}\n\n## drain\n\n| kept |\n\nkept\n\n## idle\n\nold figures\n")
    files = ("--out", page, "--readme", readme, "--figures", place / "figures.json")
    said = bench("all", "--small", "--only", "latency,inserts,idle", "--peers", "none", *files)
    text = page.read_text()
    assert list(place.glob("bench-*")) == [], "the files of its servers and services are gone"
    assert "{{" not in text
    assert "(page/latency.svg)" in text
    assert re.search(r"\| target +\| +wanted", said), "targets are printed"
    assert "| target " not in text
    assert "**What limits performance.** Only the parent process listens" in text
    assert " ".join(text.split()).count(f"Measured with release {version('pg-supervisor')} on") == 3
    assert "## idle" in text
    assert "## drain\n\n| kept |\n\nkept\n\n## latency" in text, "what was not measured again stays"
    assert "old figures" not in text
    found = json.loads((place / "figures.json").read_text())
    assert found["figures"].keys() == {"latency", "inserts", "idle"}
    assert found["failed"] == {}
    short = readme.read_text()
    assert short.startswith(f"before\n{BEGIN}\n")
    assert re.search(
        r"\| Empty jobs \| kept \| 0\.50x \| - \| When idle, a supervisor with \d+ workers uses "
        rf"\d+ MB of memory, \d+ connections and .* queries a second\. {END} after$",
        " ".join(short.split()),
    )
    assert "old figures" not in short
    assert "cores shared" not in short


@pytest.mark.slow
def test_a_bench_that_is_told_to_stop_leaves_nothing(place: Path) -> None:
    running = warm.Popen(
        [sys.executable, "-m", "bench", "idle", "--seconds", "90"],
        cwd=ROOT, env={**os.environ, "TMPDIR": str(place)}, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
        text=True,
    )  # fmt: skip
    assert running.stdout is not None
    with running, running.stdout as said:
        assert any(line.startswith("PostgreSQL ") for line in said), "its server runs"
        assert list(place.glob("bench-pg-*")) != []
        running.terminate()
        running.wait(60)
    assert running.returncode != 0
    assert list(place.glob("bench-*")) == []
