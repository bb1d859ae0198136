"""Logs: one line per record, no password, and never a wait."""

import json
import logging
import logging.handlers
import os
import queue
import select
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TextIO
from urllib.parse import quote

import pytest
import structlog

from supervisor.core.model.outcome import _error_text
from supervisor.core.runtime import log, secrets
from supervisor.core.runtime.log_writer import LogWriter
from tests.support.waiting import wait_until
from tests.unit.passwords import PASSWORDS, quoted


class Pipe:
    def __init__(self) -> None:
        self.read_fd, write_fd = os.pipe()
        self.stream: TextIO = os.fdopen(write_fd, "w")

    def text(self) -> str:
        assert log.flush(5)
        os.set_blocking(self.read_fd, False)
        parts = []
        while True:
            try:
                parts.append(os.read(self.read_fd, 1 << 20))
            except BlockingIOError:
                return b"".join(parts).decode()

    def records(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.text().splitlines()]


@pytest.fixture
def pipe() -> Iterator[Pipe]:
    root = logging.getLogger()
    before = (root.handlers[:], root.level)
    pipe = Pipe()
    yield pipe
    os.set_blocking(pipe.read_fd, True)
    os.close(pipe.read_fd)
    log.flush(5)
    pipe.stream.close()
    root.handlers[:], root.level = before


def test_a_record_is_one_json_line_with_its_facts(pipe: Pipe) -> None:
    early = log.get_logger("supervisor.early")  # made before configure, as module globals are
    log.configure("json", stream=pipe.stream)
    early.info("job.released", job_id=41, reason="drain\nor not")
    early.debug("not.shown")
    [record] = pipe.records()
    stamp = record.pop("timestamp")
    assert stamp.endswith("Z")
    assert record == {
        "level": "info",
        "event": "job.released",
        "logger": "supervisor.early",
        "job_id": 41,
        "reason": "drain\nor not",
    }


def test_auto_format_is_json_without_a_terminal_and_console_is_plain(pipe: Pipe) -> None:
    log.configure("auto", stream=pipe.stream)
    log.get_logger("x").info("job.released", job_id=1)
    assert len(pipe.records()) == 1
    log.configure("console", stream=pipe.stream)
    log.get_logger("x").info("job.released", job_id=1)
    text = pipe.text()
    assert "job.released" in text
    assert "job_id=1" in text
    assert "\x1b" not in text


def test_records_of_other_packages_take_the_same_way(pipe: Pipe) -> None:
    logging.getLogger().handlers.clear()  # those of pytest raise where a record is broken
    log.configure("json", "warning", stream=pipe.stream)
    logging.getLogger("psycopg.pool").warning("connecting to %s failed", "postgresql://bob:hush@db/shop")
    logging.getLogger("psycopg.pool").info("not shown")
    logging.getLogger("x").warning("broken %d", "arguments")
    [record, broken] = pipe.records()
    assert broken["event"] == "broken %d"
    assert record["event"] == "connecting to postgresql://bob:***@db/shop failed"
    assert record["logger"] == "psycopg.pool"


def test_a_filter_that_a_project_puts_on_our_handler_applies(pipe: Pipe) -> None:
    log.configure("json", "info", stream=pipe.stream)
    logging.getLogger().handlers[0].addFilter(lambda record: record.name != "noisy")
    logging.getLogger("noisy").info("left out")
    logging.getLogger("shop").info("shown")
    assert [record["event"] for record in pipe.records()] == ["shown"]


def test_handlers_that_a_project_gave_to_logging_go_on_beside_ours(pipe: Pipe, tmp_path: Path) -> None:
    own, file = logging.getLogger(), logging.FileHandler(tmp_path / "app.log")
    own.handlers[:] = [file, logging.StreamHandler()]  # the second writes to stderr, as the service does
    own.setLevel(logging.DEBUG)
    log.configure("json", stream=pipe.stream)
    logging.getLogger("shop").info("sold")
    logging.getLogger("shop").debug("details")
    assert [record["event"] for record in pipe.records()] == ["sold"]
    assert (tmp_path / "app.log").read_text() == "sold\ndetails\n"
    log.configure("json", stream=pipe.stream)  # again, as a worker does after its fork
    logging.getLogger("shop").info("once")
    assert [record["event"] for record in pipe.records()] == ["once"]
    assert len(own.handlers) == 2
    file.close()


@pytest.mark.parametrize("password", PASSWORDS)
def test_passwords_are_hidden_in_any_shape(password: str) -> None:
    raw = f"postgresql://bob:{password}@db.example:5432/shop"
    encoded = f"postgres://bob:{quote(password, safe='')}@db.example/shop"
    pairs = f"host=db.example user=bob password={quoted(password)} dbname=shop"
    for text in (raw, encoded, pairs):
        for shape in (text, f"connecting to {text!r} failed", f"{text}\nsecond line", json.dumps({"url": text})):
            shown = secrets.mask(shape)
            assert password not in shown
            assert quote(password, safe="") not in shown
            assert "***" in shown
            for part in (part for part in password.replace("'", " ").replace("\\", " ").split() if len(part) > 3):
                assert part not in shown
    assert "db.example" in secrets.mask(raw)
    assert "second line" in secrets.mask(raw + "\nsecond line")
    assert "dbname=shop" in secrets.mask(pairs)


@pytest.mark.parametrize(
    "text",
    [
        "postgresql://db:5432/shop",
        "postgresql://bob@[::1]:5432/shop",
        "postgresql://bob@db/shop and ssh://git@host/shop.git",
        "https://example.com/@bob, https://example.com,bob@example.com",
        "serving on http://127.0.0.1:9090/metrics",
        "password authentication failed for user bob",
        "at 12:30 mail went to a@b.example",
    ],
)
def test_text_without_secrets_stays_readable(text: str) -> None:
    assert secrets.mask(text) == text


def test_no_password_in_fields_tracebacks_or_nested_values(pipe: Pipe) -> None:
    log.configure("json", stream=pipe.stream)
    logger = log.get_logger("x")
    try:
        raise ValueError("host=db password='hush hush'")
    except ValueError:
        logger.exception("database.failed", password="hush", deep={"a": ["pg://u:hush@h", {"password": "hush"}]})
    text = pipe.text()
    assert "hush" not in text
    assert "Traceback" in text


def test_no_password_in_the_name_of_a_field_or_in_a_key(pipe: Pipe) -> None:
    log.configure("json", stream=pipe.stream)
    log.get_logger("x").info("a", up={"pg://u:hush@h": True})
    logging.getLogger("x").info("b", extra={"pg://u:hush@h": True})
    [first, second] = pipe.records()
    assert first["up"] == {"pg://u:***@h": True}
    assert second["pg://u:***@h"] is True


def test_numbers_that_json_lacks_become_texts(pipe: Pipe) -> None:
    log.configure("json", stream=pipe.stream)
    log.get_logger("x").info("a", mean=float("nan"))
    log.get_logger("x").info("b", bounds=[float("-inf"), 1.5])
    [first, second] = pipe.records()
    assert (first["mean"], second["bounds"]) == ("NaN", ["-Infinity", 1.5])


def test_values_that_cannot_be_written_do_not_raise(pipe: Pipe) -> None:
    class Broken:
        def __str__(self) -> str:
            raise RuntimeError("no text")

        __repr__ = __str__

    log.configure("json", stream=pipe.stream)
    logger = log.get_logger("x")
    logger.info("a", value=Broken(), lone="\ud800", long="x" * 50_000, many={str(i): "y" * 5000 for i in range(50)})
    logger.info("b", lone="\ud800", long="x" * 50_000, value=Broken())
    [first, second] = pipe.records()
    assert first["too_long"] > 64_000
    assert "RuntimeError" in second["value"]
    assert len(second["long"]) < 9_000


def test_a_call_whose_arguments_do_not_fit_its_text_still_gets_a_line(pipe: Pipe) -> None:
    logging.getLogger().handlers.clear()
    log.configure("json", stream=pipe.stream)
    logging.getLogger("shop").error("order %d failed", "A-17", stack_info=True)
    [line] = pipe.records()
    assert (line["event"], line["not_formatted"], "A-17" in str(line["args"])) == ("order %d failed", "TypeError", True)
    assert "test_log.py" in line["stack"]


def test_a_reader_that_stops_costs_lines_and_never_time(pipe: Pipe) -> None:
    """A direct write to the full pipe would block the whole service."""
    log.configure("json", stream=pipe.stream)
    logger = log.get_logger("x")
    for number in range(20_000):
        logger.info("job.released", job_id=number, reason="x" * 100)
    dropped = log.dropped_lines()
    assert dropped > 10_000
    assert not log.flush(0.01)

    seen = bytearray()
    stop = threading.Event()

    def read() -> None:
        while not stop.is_set() and (data := os.read(pipe.read_fd, 65536)):
            seen.extend(data)

    reader = threading.Thread(target=read)
    reader.start()
    wait_until(lambda: log.flush(1), what="the backlog is written")
    logger.info("last")
    wait_until(lambda: b'"last"' in seen, what="the last line is read")
    stop.set()
    logger.info("wake the reader")
    reader.join()
    records = [json.loads(line) for line in seen.decode().splitlines()]
    told = sum(record["lines"] for record in records if record["event"] == "log.dropped")
    assert told == dropped
    assert sum(record["event"] == "job.released" for record in records) == 20_000 - dropped


def test_a_signal_handler_may_log_in_the_middle_of_logging(pipe: Pipe) -> None:
    log.configure("json", stream=pipe.stream)
    logger = log.get_logger("x")
    count = 0

    def on_signal(*_: object) -> None:
        nonlocal count
        count += 1
        logger.info("signal.came", number=count)

    before = signal.signal(signal.SIGALRM, on_signal)
    signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
    try:
        for number in range(2_000):
            logger.info("job.done", job_id=number)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    os.set_blocking(pipe.read_fd, True)
    stop = threading.Event()
    thread = threading.Thread(target=lambda: [os.read(pipe.read_fd, 65536) for _ in iter(stop.is_set, True)])
    thread.start()
    wait_until(lambda: log.flush(1))
    stop.set()
    logger.info("end")
    thread.join()
    assert count > 0


def test_a_line_that_is_logged_while_the_writer_starts_does_not_start_a_second_writer(
    pipe: Pipe, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A signal handler can do that. Two writers would mix up the order of lines."""
    start, started = threading.Thread.start, []

    def interrupted(thread: threading.Thread) -> None:
        started.append(thread.name)
        if len(started) == 1:
            log.get_logger("x").info("second")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", interrupted)
    log.configure("json", stream=pipe.stream)
    log.get_logger("x").info("first")
    assert started == ["log-writer"]
    assert [line["event"] for line in pipe.records()] == ["first", "second"]


def test_a_forked_child_writes_its_own_lines_once(pipe: Pipe) -> None:
    log.configure("json", stream=pipe.stream)
    logger = log.get_logger("x")
    logger.info("parent.before")
    log.flush()
    # The fork must happen next to the writer's thread, and Python warns about that.
    with pytest.warns(DeprecationWarning, match="multi-threaded"):  # noqa: PT031 - only the parent is warned
        if (pid := os.fork()) == 0:
            logger.info("child.inside")
            os._exit(0 if log.flush(5) else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
    logger.info("parent.after")
    assert [record["event"] for record in pipe.records()] == ["parent.before", "child.inside", "parent.after"]


def test_repeats_are_logged_once_a_second_with_their_count() -> None:
    now = 100.0
    repeats = log.LogThrottle(now=lambda: now, keys=2)
    told: list[tuple[str, dict[str, Any]]] = []

    def method(event: str, **fields: Any) -> None:
        told.append((event, fields))

    for _ in range(5):
        repeats.emit(method, "database.unreachable", reason="refused")
    repeats.emit(method, "other.event")
    now = 101.5
    repeats.emit(method, "database.unreachable", reason="refused")
    assert told == [
        ("database.unreachable", {"reason": "refused"}),
        ("other.event", {}),
        ("database.unreachable", {"reason": "refused", "suppressed": 4}),
    ]
    for number in range(100):
        repeats.allow(number)
    assert len(repeats._seen) <= 2


def test_an_outage_is_logged_at_its_start_each_minute_and_at_its_end() -> None:
    now, told = [0.0], []
    outage = log.Outage(now=lambda: now[0])

    def method(event: str, **fields: Any) -> None:
        told.append((event, fields))

    outage.note_success(method, "database.back")  # nothing was away
    for now[0] in range(100, 230):
        outage.note_failure(method, "database.unreachable", reason="refused")
        if now[0] == 150:
            outage.note_success(method, "database.back")  # one part reached it for a moment
    for now[0] in range(230, 250):
        outage.note_success(method, "database.back")
    assert told == [
        ("database.unreachable", {"reason": "refused"}),
        ("database.unreachable", {"reason": "refused", "for_s": 60}),
        ("database.unreachable", {"reason": "refused", "for_s": 120}),
        ("database.back", {"after_s": 129}),
    ]


def test_the_count_of_repeats_is_logged_after_they_stop() -> None:
    now = 100.0
    repeats = log.LogThrottle(now=lambda: now)
    for _ in range(5):
        repeats.allow("flood")
    repeats.allow("once")
    assert repeats.overdue() == []
    now = 101.0
    assert repeats.overdue() == [("flood", 4)]
    assert repeats.overdue(all_=True) == []
    repeats.allow("flood")
    assert repeats.overdue(all_=True) == [("flood", 1)]


def test_waiting_lines_go_in_few_writes_that_a_pipe_keeps_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    """Workers share the pipe, and the system may mix a longer write with those of others."""
    reading, writing = os.pipe()
    writer, writes, write = LogWriter(writing), list[bytes](), os.write
    monkeypatch.setattr(os, "write", lambda fd, data: writes.append(bytes(data)) or write(fd, data))  # type: ignore[func-returns-value]
    lines = [f"{n:099}" for n in range(200)]
    with monkeypatch.context() as patch:
        patch.setattr(writer, "_start", lambda: None)
        for line in lines[:-1]:
            writer.put(line)
    writer.put(lines[-1])
    assert writer.flush(5)
    assert os.read(reading, 30_000).decode().splitlines() == lines
    assert len(writes) == -(-200 // (select.PIPE_BUF // 100))
    assert all(one.endswith(b"\n") and len(one) <= select.PIPE_BUF for one in writes)
    os.close(reading)
    os.close(writing)


def test_a_line_for_which_no_thread_can_be_started_hurts_nobody_and_comes_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The error must not reach the code that logs, and the writer must be started again."""
    reading, writing = os.pipe()
    writer = LogWriter(writing)

    def refused(_: object) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refused)
        writer.put("first")
    writer.put("second")
    assert writer.flush(5)
    assert os.read(reading, 100) == b"first\nsecond\n"
    os.close(reading)
    os.close(writing)


def test_the_log_goes_on_after_an_unexpected_error(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    writer = LogWriter(writing)
    write, errors = writer._write, [MemoryError()]

    def fail_once(lines: list[bytes]) -> None:
        if errors:
            raise errors.pop()
        write(lines)

    monkeypatch.setattr(writer, "_write", fail_once)
    writer.put("lost")
    assert select.select([reading], [], [], 30)[0]
    writer.put("next")
    assert writer.flush(5)
    dropped, failed, line = os.read(reading, 1000).splitlines()
    assert (json.loads(dropped)["lines"], json.loads(failed)["error"], line) == (1, "MemoryError", b"next")
    os.close(reading)
    os.close(writing)


def test_a_reused_file_descriptor_gets_no_log_line() -> None:
    """A handler may close fd 2; the next database connection gets its number, and must not get the log."""
    reading, writing = os.pipe()
    writer = LogWriter(writing)
    writer.put("first")
    assert writer.flush(5)
    other_reading, other_writing = os.pipe()
    os.dup2(other_writing, writing)
    writer.put("second")
    assert writer.flush(5)
    os.close(other_writing)
    os.close(writing)
    assert os.read(reading, 100) == b"first\n"
    assert os.read(other_reading, 100) == b""
    assert writer.dropped == 1
    os.close(reading)
    os.close(other_reading)


@pytest.mark.parametrize("text", ["\x1b]0;title\x07", "ann\nFORGED", "a\rb", "\x9b31m", "a\u2028b"])
def test_no_text_controls_the_terminal_or_begins_a_line_of_the_console(pipe: Pipe, text: str) -> None:
    log.configure("console", stream=pipe.stream)
    logging.getLogger(text).info("greeted %s", text, extra={text: 1, "stack": text})
    structlog.get_logger().info("greeted", name=text, names=[text], exc_info=ValueError(text))
    lines = pipe.text().removesuffix("\n").split("\n")
    assert all(line.isprintable() for line in lines), lines
    assert len([line for line in lines if not line.startswith("    ")]) == 2
    assert any(f"name={text!r}" in line for line in lines)


class HidingFormatter(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("hush", "[gone]")


class HidingHandler(logging.StreamHandler):
    def emit(self, record):
        self.stream.write(self.format(record).replace("hush", "[gone]") + "\n")


@pytest.mark.parametrize("logger", ["", "hiding"])
@pytest.mark.parametrize("output", ["stderr", "file", "queue"])
@pytest.mark.parametrize("way", ["filter", "formatter"])
def test_redaction_by_a_log_handler_of_the_application_applies(pipe, tmp_path, monkeypatch, logger, output, way):
    own = logging.StreamHandler() if output == "stderr" else logging.FileHandler(tmp_path / "log")
    if output == "queue":
        own.close()
        own = logging.handlers.QueueHandler(queue.Queue())
    if way == "filter":
        own.addFilter(lambda record: vars(record).update(args=("[gone]",)) or True)
    else:
        own.setFormatter(HidingFormatter())
    monkeypatch.setattr(logging.getLogger(logger), "handlers", [own])
    log.configure("json", stream=pipe.stream)
    log.adopt_logging()
    logging.getLogger("hiding.cards").warning("pin %s", "hush")
    own.close()
    assert [record["event"] for record in pipe.records()] == ["pin [gone]"]


@pytest.mark.parametrize("way", ["filter", "formatter"])
def test_redaction_behind_a_queue_handler_applies(pipe, way):
    front, own = logging.handlers.QueueHandler(queue.Queue()), logging.StreamHandler()
    front.listener = logging.handlers.QueueListener(front.queue, own)
    if way == "filter":
        own.addFilter(lambda record: vars(record).update(msg=record.msg.replace("hush", "[gone]")) or True)
    else:
        own.setFormatter(HidingFormatter())
    logging.getLogger().handlers[:] = [front]
    log.configure("json", stream=pipe.stream)
    logging.getLogger("cards").warning("pin %s", "hush")
    assert [record["event"] for record in pipe.records()] == ["pin [gone]"]


def test_redaction_by_a_handler_class_applies_to_tracebacks_too(pipe):
    logging.getLogger().handlers[:] = [HidingHandler()]
    log.configure("json", stream=pipe.stream)
    logging.getLogger("shop").error("failed", exc_info=ValueError("hush"), extra={"pin": "hush"})
    text = pipe.text()
    assert ("ValueError: [gone]" in text, "hush" in text) == (True, False)


@pytest.mark.parametrize(("of_root", "of_handler"), [("WARNING", "NOTSET"), ("DEBUG", "WARNING")])
def test_levels_of_the_application_apply_to_its_own_lines_only(pipe, of_root, of_handler):
    logging.getLogger().handlers.clear()
    logging.basicConfig(level=of_root)
    logging.getLogger().handlers[0].setLevel(of_handler)
    structlog.reset_defaults()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.WARNING))
    log.configure("json", stream=pipe.stream)
    for logger in (logging.getLogger("shop"), structlog.get_logger(), log.get_logger("worker")):
        logger.info("quiet")
        logger.warning("loud")
    assert [record["event"] for record in pipe.records()] == ["loud", "loud", "quiet", "loud"]


def test_a_wrapper_of_stderr_writes_its_lines_alone(pipe):
    class Wrapper(list):
        write = list.append

        def fileno(self):
            return 2

    logging.getLogger().handlers[:] = [logging.StreamHandler(written := Wrapper())]
    log.configure("json", stream=pipe.stream)
    logging.getLogger("shop").error("hush")
    assert (written, pipe.text()) == (["hush\n"], "")


def test_a_known_password_is_hidden_whole_where_a_pattern_would_hide_only_its_start(monkeypatch) -> None:
    monkeypatch.setattr(secrets, "_known", set())
    secrets.remember(secrets.parse("host=db password='k7&Zq9 port=Tx41'"))
    assert secrets.mask("GET /?password=k7&Zq9 port=Tx41") == "GET /?password=***"


def test_an_ampersand_ends_an_unknown_password_only_in_a_query() -> None:
    assert secrets.mask("password=k7&Zq9 user=bob") == "password=*** user=bob"
    assert secrets.mask("/login?password=k7&user=bob") == "/login?password=***&user=bob"


@pytest.mark.parametrize(
    ("message", "shown"),
    [
        ("401 for url 'https://h/a?token=s3cr&v=2'", "401 for url 'https://h/a?token=***&v=***'"),
        ("Max retries with url: /a?sig=s3cr== (Caused by", "Max retries with url: /a?sig=*** (Caused by"),
        ("(https://h?s3cr==), https://h/?s3cr.", "(https://h?***), https://h/?***."),
        ("is a?b=c or 1/2 meant? no", "is a?b=c or 1/2 meant? no"),
    ],
)
def test_errors_have_no_values_of_a_query(pipe: Pipe, message: str, shown: str) -> None:
    log.configure("json", stream=pipe.stream)
    error = RuntimeError("the call failed")
    error.__cause__ = ValueError(message)
    logging.getLogger("shop").error("failed", exc_info=error, extra={"error": message})
    [record] = pipe.records()
    assert record["error"] == shown
    assert f"ValueError: {shown}" in record["exception"]
    assert f"ValueError: {shown}" in _error_text(error)


@pytest.mark.parametrize("scheme", ["nats", "tls", "wss", "https", "git+https"])
def test_a_token_in_place_of_a_urls_user_is_hidden(pipe: Pipe, scheme: str) -> None:
    message, shown = (f"no answer from '{scheme}://{user}@host:4222'" for user in ("s3cr_T-k%2B=", "***"))
    log.configure("json", stream=pipe.stream)
    logging.getLogger("shop").warning(message)
    assert [record["event"] for record in pipe.records()] == [shown]
    assert shown in _error_text(RuntimeError(message))


@pytest.mark.parametrize("own_level", [logging.NOTSET, logging.INFO])
def test_http_clients_log_their_urls_only_if_the_application_asks(pipe: Pipe, monkeypatch, own_level: int) -> None:
    monkeypatch.setattr(logging.getLogger("httpx"), "level", own_level)
    logging.root.handlers.clear()
    logging.root.setLevel(logging.WARNING)
    log.configure("json", stream=pipe.stream)
    for name in ("httpx", "shop"):
        logging.getLogger(name).info("a line")
    assert [record["logger"] for record in pipe.records()] == ["httpx"] * bool(own_level) + ["shop"]
