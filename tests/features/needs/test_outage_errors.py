"""Outages as the real clients report them: each library calls a server on loopback that fails in one way."""

import asyncio
import smtplib
import socket
import threading
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from importlib import import_module
from pathlib import Path
from typing import Any

import httpx
import pytest

from supervisor import Retry, Unavailable
from supervisor.core.features.needs.model import indicates_outage, retry_after_s
from supervisor.core.model.outcome import MAX_DELAY_S
from tests.support.tools import missing

PATIENT_S, IMPATIENT_S = 20.0, 0.05


@contextmanager
def server(*answers: bytes, greets: bool = False) -> Iterator[int]:
    """The port of a server that gives these answers to one client, and hangs up. Without any, it accepts nobody."""

    def serve() -> None:
        with suppress(OSError), listener.accept()[0] as conn:
            for number, answer in enumerate(answers):
                if number or not greets:
                    conn.recv(65536)
                conn.sendall(answer)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        if answers:
            threading.Thread(target=serve, daemon=True).start()
        yield listener.getsockname()[1]


def library(name: str) -> Any:
    try:
        return import_module(name)
    except ImportError:
        missing(f"{name} is missing: pip install -e '.[dev]'")


def with_requests(url: str, timeout_s: float) -> None:
    with library("requests").Session() as session:
        session.trust_env = False
        session.get(url, timeout=timeout_s).raise_for_status()


def with_aiohttp(url: str, timeout_s: float) -> None:
    aiohttp = library("aiohttp")

    async def get() -> None:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(timeout_s), raise_for_status=True) as session,
            session.post(url) as answer,  # a GET is sent again if the server hangs up
        ):
            await answer.read()

    asyncio.run(get())


def with_botocore(url: str, timeout_s: float) -> None:
    config = library("botocore.config").Config(
        read_timeout=timeout_s, retries={"total_max_attempts": 1}, proxies={}, defaults_mode="legacy"
    )
    client = library("botocore.session").Session().create_client(
        "s3", "us-east-1", endpoint_url=url, aws_access_key_id="dummy", aws_secret_access_key="dummy", config=config
    )  # fmt: skip
    client.get_object(Bucket="bucket", Key="key")["Body"].read()


def with_urllib(url: str, timeout_s: float) -> None:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=timeout_s) as answer:
        answer.read()


def with_httpx(url: str, timeout_s: float) -> None:
    httpx.get(url, timeout=timeout_s, trust_env=False).raise_for_status()


Client = Callable[[str, float], None]
each_client = pytest.mark.parametrize("client", [with_urllib, with_httpx, with_requests, with_aiohttp, with_botocore])


@pytest.fixture(autouse=True)
def no_settings_of_aws(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.delenv("AWS_PROFILE", raising=False)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, str(tmp_path / "none"))


def http(status: int, body: bytes = b"", lacks: int = 0) -> bytes:
    return b"HTTP/1.1 %d Status\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (
        status,
        len(body) + lacks,
        body,
    )


def away(client: Client, port: int, timeout_s: float = PATIENT_S) -> bool:
    with pytest.raises(Exception) as raised:
        client(f"http://127.0.0.1:{port}", timeout_s)
    return indicates_outage(raised.value)


@each_client
@pytest.mark.parametrize(
    ("answer", "expected"),
    [(http(503), True), (http(429), True), (b"", True), (http(200, b"half", lacks=4), True), (http(404), False)],
    ids=["503", "429", "hangs up", "breaks off", "404"],
)
def test_answers_of_http(client: Client, answer: bytes, expected: bool) -> None:
    with server(answer) as port:
        assert away(client, port) is expected


@each_client
@pytest.mark.parametrize(("status", "expected"), [(429, 120), (404, None)])
def test_retry_after_is_read_from_a_temporary_failure(client: Client, status: int, expected: int | None) -> None:
    answer = http(status).replace(b"Connection", b"retry-after: 120\r\nConnection")
    with server(answer) as port, pytest.raises(Exception) as raised:
        client(f"http://127.0.0.1:{port}", PATIENT_S)
    assert retry_after_s(raised.value) == expected


@each_client
def test_a_server_that_is_silent_or_down(client: Client) -> None:
    with server() as port:
        assert away(client, port, IMPATIENT_S)
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        assert away(client, bound.getsockname()[1])


@pytest.mark.parametrize(("status", "expected"), [(503, True), (429, True), (404, False)])
def test_requests_has_given_up_its_own_retries(status: int, expected: bool) -> None:
    requests = library("requests")
    retry = library("urllib3").Retry(0, status_forcelist=[status])
    with server(http(status)) as port, requests.Session() as session:
        session.trust_env = False
        session.mount("http://", requests.adapters.HTTPAdapter(max_retries=retry))
        with pytest.raises(requests.exceptions.RetryError) as raised:
            session.get(f"http://127.0.0.1:{port}", timeout=PATIENT_S)
    assert indicates_outage(raised.value) is expected


@pytest.mark.parametrize(("code", "expected"), [(b"Throttling", True), (b"InvalidArgument", False)])
def test_aws_throttles_with_the_status_400(code: bytes, expected: bool) -> None:
    with server(http(400, b"<Error><Code>%s</Code></Error>" % code)) as port:
        assert away(with_botocore, port) is expected


@pytest.mark.parametrize("after", range(6), ids=["greeting", "EHLO", "MAIL", "RCPT", "DATA", "the text"])
def test_smtp_421_at_any_point(after: int) -> None:
    assert mail_is_away(after, b"421 closing\r\n")


@pytest.mark.parametrize("after", [2, 3, 5], ids=["MAIL", "RCPT", "the text"])
@pytest.mark.parametrize("answer", [b"550 no such user\r\n", b"452 mailbox is full\r\n"])
def test_a_mail_that_is_refused_is_no_outage(after: int, answer: bytes) -> None:
    assert not mail_is_away(after, answer)


def mail_is_away(after: int, answer: bytes) -> bool:
    good = [b"220 hello\r\n", *[b"250 ok\r\n"] * 3, b"354 go on\r\n"]

    def send(url: str, timeout_s: float) -> None:
        with smtplib.SMTP("127.0.0.1", int(url.rpartition(":")[2]), "localhost", timeout_s) as smtp:
            smtp.sendmail("a@example.com", ["b@example.com"], "text")

    with server(*good[:after], answer, b"221 bye\r\n", greets=True) as port:
        return away(send, port)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [
        ("120", 120), (" 1.5 ", 1.5), ("-3", None), ("0", None), ("9" * 400, MAX_DELAY_S),
        ("Sun, 06 Nov 1994 08:49:37 GMT", None),
        ("Fri Dec 31 23:59:59 9999", MAX_DELAY_S), ("", None), ("soon", None), ("nan", None), (None, None),
    ],
)  # fmt: skip
def test_the_text_of_a_retry_after_header(header: str | None, seconds: float | None) -> None:
    assert (Retry(header).after, Unavailable("api", header).retry_after) == (seconds, seconds)


def test_a_date_in_a_retry_after_header_counts_from_now() -> None:
    header = format_datetime(datetime.now(UTC) + timedelta(days=1), usegmt=True)
    assert Retry(header).after == pytest.approx(86_400, abs=600)
