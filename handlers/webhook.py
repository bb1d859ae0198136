"""Deliver an event as a signed webhook, so that the receiver can verify it and detect duplicates.

    await deliver.enqueue(conn, url="https://example.com/hook", event="order.paid", data={"order": 7})

The headers and signature follow Standard Webhooks (standardwebhooks.com), so receivers can use an existing library:
webhook-id, webhook-timestamp, and webhook-signature = "v1," + base64(HMAC-SHA256(secret, "{id}.{timestamp}.{body}")).
The id is also sent as idempotency-key. Every attempt sends the same id and body. No other job has that id, even after
the database was restored from a backup.

    2xx                           done
    4xx, 5xx, 302 303 307         retried for three days, after Retry-After or else after the backoff
    no response                   retried
    410, other 3xx                dead immediately, because a retry cannot help

Settings, from the environment:
    WEBHOOK_SECRET    the signing key: "whsec_" followed by base64. Any other text can give two signatures, because
                      some receivers' libraries use the text itself as the key and others decode it as base64.
                      Or set WEBHOOK_SECRET_FILE to a file that contains the key
    WEBHOOK_ALLOW_NETWORKS=10.0.0.0/8,127.0.0.0/8
                      private networks that webhooks may be sent to; none by default
    WEBHOOK_QUOTE_ANSWERS=1
                      include the start of an error response in the job's error. Off by default, because a receiver
                      may echo the event, and errors should not contain payloads

Always true: the secret never appears in a payload, error or log. A URL that contains a user name or password is
rejected at enqueue time. The handler connects to the IP address that it checked, so DNS rebinding has no effect. It
does not follow redirects, reads at most ANSWER_BYTES of the response, and finishes an attempt within TOTAL_S.

Requires httpx, which the extra `webhook` installs. Without httpx, only jobs of this kind fail, with an error that says
what to install.

Elsewhere: which IP addresses are allowed (_addresses.py).
"""

import asyncio
import base64
import binascii
import contextlib
import functools
import hashlib
import hmac
import json
import os
import ssl
import sys
import time
from collections.abc import AsyncGenerator, Sequence
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import urlsplit

from psycopg import AsyncConnection
from pydantic import AfterValidator
from pydantic_core import PydanticCustomError

from handlers._addresses import Address, Refused, resolve
from supervisor import Backoff, Cancel, Job, Retry, handler

with contextlib.suppress(ImportError):  # a delivery reports that httpx is missing
    import httpx  # here, so that the workers share it and the first delivery does not wait for it

CONNECT_S: Final = 5.0
READ_S: Final = 10.0
TOTAL_S: Final = 20.0
ANSWER_BYTES: Final = 16_384
QUOTED_CHARS: Final = 200
RETRY_AFTER_S: Final = (1.0, 86_400.0)
"""Retry-After is clamped to this range: one second to one day."""

TRY_AGAIN: Final = frozenset({302, 303, 307, *range(400, 500)} - {410})
"""A receiver that answers 404 may be in the middle of a deploy, and one that answers 400 may get fixed."""


def check_url(url: str) -> str:
    """Validate *url* and return it. The error's type identifies the problem, and errors never include the URL."""
    try:
        parts = urlsplit(url)
        host = parts.hostname
        _ = parts.port
    except ValueError:
        raise PydanticCustomError("url_unreadable", "the URL cannot be read") from None
    if parts.scheme not in ("http", "https"):
        raise PydanticCustomError("url_not_http", "the URL must begin with http:// or https://")
    if "@" in parts.netloc:
        raise PydanticCustomError("url_with_credentials", "the URL must not hold a user or password")
    if not host or any(c <= " " or c in "\\\x7f" for c in url):
        raise PydanticCustomError("url_unreadable", "the URL has no host, or spaces or control characters in it")
    return url


HookUrl = Annotated[str, AfterValidator(check_url)]


@handler("webhook.deliver", queue="webhooks", max_attempts=24, timeout=TOTAL_S + 10, backoff=Backoff(base=5, cap=21600))
async def deliver(job: Job, url: HookUrl, event: str, data: dict[str, Any]) -> None:
    """Send *event* with *data* to *url*."""
    has_database = job.services is not None and job.id != 0  # a unit test has none
    message_id = await job.step_transaction("id", _new_id, job) if has_database else f"job_{job.id}"
    try:
        async with asyncio.timeout(TOTAL_S):
            await _deliver(job, message_id, url, event, data)
    except TimeoutError:
        raise Retry(reason=f"{_host(url)} had not answered in full after {TOTAL_S:g} s") from None


async def _new_id(conn: AsyncConnection[Any], job: Job) -> str:
    """The message's id. It is recorded as a step, so every worker sends the same one during a deploy."""
    return f"msg_{job.step_key()}"


async def _deliver(job: Job, message_id: str, url: str, event: str, data: dict[str, Any]) -> None:
    httpx = _httpx()
    try:
        target = httpx.URL(url)
    except httpx.InvalidURL:
        raise Cancel("the URL cannot be read") from None
    if target.userinfo or target.scheme not in ("http", "https"):
        raise Cancel("the URL is not plain http or https")
    body = json.dumps(
        {"type": event, "timestamp": job.created_at and job.created_at.isoformat(), "data": data},
        ensure_ascii=False,
        separators=(",", ":"),
    ).encode()
    headers = {
        "host": target.netloc.decode("ascii"),
        "content-type": "application/json",
        "user-agent": "pg-supervisor-webhook/1",
        "accept-encoding": "identity",  # no compression: a small response could be a decompression bomb
        **signed(message_id, int(time.time()), body, keys()),
    }
    try:
        # Use the name as the Host header has it: another encoding of it may lead to another host.
        addresses = await resolve(
            target.raw_host.decode("ascii"), target.port or (443 if target.scheme == "https" else 80)
        )
    except Refused as error:
        raise Cancel(str(error)) from None
    except OSError:
        raise Retry(reason=f"{target.host} has no address now") from None
    for address in addresses:
        try:
            async with _post(target, address, headers, body) as response:
                await _judge(response, target.host)
            return
        except (httpx.ConnectError, httpx.ConnectTimeout) as error:
            if address is addresses[-1]:
                raise Retry(
                    reason=f"{target.host} could not be reached: {str(error)[:200] or type(error).__name__}"
                ) from None
        except httpx.TimeoutException:
            raise Retry(reason=f"{target.host} did not answer within {READ_S:g} s") from None
        except httpx.HTTPError as error:
            raise Retry(reason=f"{target.host} broke off: {type(error).__name__}") from None


@contextlib.asynccontextmanager
async def _post(
    target: httpx.URL, address: Address, headers: dict[str, str], body: bytes
) -> AsyncGenerator[httpx.Response]:
    """Post to *address*. The Host header and the check of the TLS certificate use the host of *target*."""
    httpx = _httpx()
    # One connection per delivery. A shared pool would be keyed by address, and so reuse a connection whose certificate
    # was checked for one host for another host at the same address. The costly part, the TLS context, is shared.
    async with (
        httpx.AsyncClient(
            verify=_tls(),
            trust_env=False,  # a proxy would resolve the name again, bypassing our check
            follow_redirects=False,
            timeout=httpx.Timeout(READ_S, connect=CONNECT_S),
        ) as client,
        client.stream(
            "POST",
            target.copy_with(host=str(address)),
            headers=headers,
            content=body,
            extensions={"sni_hostname": target.raw_host.decode("ascii")},
        ) as response,
    ):
        yield response


async def _judge(response: httpx.Response, host: str) -> None:
    """Return if the response means that the event was delivered. Otherwise raise Retry or Cancel."""
    status = response.status_code
    if 200 <= status < 300:
        return
    refusal = f"{host} answered {status}{await _quote(response)}"
    if status >= 500 or status in TRY_AGAIN:
        raise Retry(retry_after(response.headers.get("retry-after"), response.headers.get("date")), refusal)
    if status == 410:
        raise Cancel(f"{refusal}: it wants no more of these; remove the subscription")
    raise Cancel(f"{refusal}: redirects are not followed; enqueue with the new URL")


async def _quote(response: httpx.Response) -> str:
    """The start of the response body, if WEBHOOK_QUOTE_ANSWERS allows it in errors."""
    if os.environ.get("WEBHOOK_QUOTE_ANSWERS") != "1":
        return ""
    read = bytearray()
    with contextlib.suppress(_httpx().HTTPError):  # the status is what counts
        async for chunk in response.aiter_raw():
            read += chunk
            if len(read) >= ANSWER_BYTES:
                break
    text = " ".join(read[:ANSWER_BYTES].decode(errors="replace").split())
    text = "".join(c if c.isprintable() else "?" for c in text)
    return f" ({text[:QUOTED_CHARS]})" if text else ""


# -- signature ------------------------------------------------------------------------------


def signed(message_id: str, timestamp: int, body: bytes, keys: Sequence[bytes]) -> dict[str, str]:
    """The headers that identify a message and sign it with each of *keys*. One matching signature is enough."""
    content = b".".join((message_id.encode(), str(timestamp).encode(), body))
    signatures = (base64.b64encode(hmac.digest(key, content, hashlib.sha256)).decode() for key in keys)
    return {
        "webhook-id": message_id,
        "webhook-timestamp": str(timestamp),
        "webhook-signature": " ".join(f"v1,{signature}" for signature in signatures),
        "idempotency-key": message_id,
    }


def keys() -> tuple[bytes, ...]:
    """The signing keys. They are read for every delivery, so you can rotate the file."""
    file = os.environ.get("WEBHOOK_SECRET_FILE")
    try:
        text = Path(file).read_text(encoding="utf-8").strip() if file else os.environ.get("WEBHOOK_SECRET", "").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise RuntimeError(f"WEBHOOK_SECRET_FILE={file} cannot be read: {type(error).__name__}") from None
    if not text:
        raise RuntimeError("no signing key: set WEBHOOK_SECRET or WEBHOOK_SECRET_FILE where the workers run")
    decoded = _decoded(text.removeprefix("whsec_"))
    if not text.startswith("whsec_"):
        return (text.encode(),) if decoded is None else (text.encode(), decoded)
    if decoded is None:
        raise RuntimeError("the signing key begins with whsec_ but is not base64 after it")
    return (decoded,)


def _decoded(text: str) -> bytes | None:
    """*text* from base64, with or without its padding; None if it is not base64."""
    try:
        return base64.b64decode(text + "=" * (-len(text) % 4), validate=True)
    except binascii.Error, ValueError:
        return None


# -- Retry-After ----------------------------------------------------------------------------


def retry_after(value: str | None, date: str | None = None) -> float | None:
    """Seconds to wait, from Retry-After in seconds or as an HTTP date; None if there is none that makes sense.

    Args:
        date: The answer's Date header. A date in Retry-After is in the receiver's time, so it is compared with
            this rather than with ours.
    """
    if value is None:
        return None
    value = value.strip()
    least, most = RETRY_AFTER_S
    if value.isascii() and value.isdecimal():
        seconds = float(value[:12])
    else:
        until = _http_date(value)
        if until is None:
            return None
        seconds = (until - (_http_date(date or "") or datetime.now(UTC))).total_seconds()
    return min(max(seconds, least), most)


def _http_date(text: str) -> datetime | None:
    try:
        found = parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return found if found.tzinfo else found.replace(tzinfo=UTC)


# -- small things ---------------------------------------------------------------------------


def _httpx() -> Any:
    try:
        import httpx
    except ImportError:
        raise RuntimeError(
            f"webhooks need httpx where the workers run: pip --python {sys.executable} install httpx"
        ) from None
    return httpx


@functools.cache
def _tls() -> ssl.SSLContext:
    return ssl.create_default_context()


def _host(url: str) -> str:
    return urlsplit(url).hostname or "?"
