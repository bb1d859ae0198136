"""A handler's external dependencies (`needs=`), and the rules for which errors indicate an outage.

    @handler("invoice.send", needs="stripe")
    @handler("mail.send", needs="smtp:{tenant}")       # {tenant} is an argument of the job

Connection errors, timeouts and temporary server failures (HTTP 429 and 5xx, SMTP 421) indicate an outage, also as the
cause of another exception (`raise ... from error`). All other errors are ordinary failures.

Always true: resolving a job's dependency names never raises. A job with an unreadable payload has no dependencies.

Elsewhere: the exception Unavailable (core/model/outcome.py); what happens after an outage (sql/circuit_breaker.sql).
"""

import errno
import json
import re
import socket
from collections.abc import Callable, Container, Iterable, Sequence
from string import Formatter
from typing import Any, Final

from supervisor.core.model.keys import Arguments, entry_for, look_up, placeholder_rule
from supervisor.core.model.outcome import MAX_NEED_BYTES, need_name, parse_retry_after
from supervisor.core.model.payload import check_name
from supervisor.core.runtime import encryption
from supervisor.core.runtime.causes import cause_in_attribute, with_causes
from supervisor.errors import InvalidJob

_MAX_NEEDS: Final = 10
_MAX_CAUSE_DEPTH: Final = 5

_OUTAGE_ERRORS: Final = frozenset(
    {
        "APIConnectionError", "ChunkedEncodingError", "ClientConnectionError", "ClientPayloadError", "ConnectionError",
        "HTTPClientError", "IncompleteRead", "IncompleteReadError", "MaxRetryError", "ProtocolError",
        "SMTPConnectError", "SMTPServerDisconnected", "Timeout", "TimeoutError", "TransportError",
    }
)  # fmt: skip
"""The exception classes by which common clients (httpx, requests, aiohttp, smtplib, botocore, ...) report an outage."""
_USAGE_ERRORS: Final = frozenset({"LocalProtocolError", "UnsupportedProtocol"})
"""Subclasses of those exceptions that indicate a mistake by the caller."""
_THROTTLING_CODES: Final = frozenset(
    {
        "BandwidthLimitExceeded", "EC2ThrottledException", "ProvisionedThroughputExceededException",
        "RequestLimitExceeded", "RequestThrottled", "RequestThrottledException", "SlowDown", "ThrottledException",
        "Throttling", "ThrottlingException", "TooManyRequestsException",
    }
)  # fmt: skip
"""AWS error codes that are equivalent to HTTP 429. Most of them come with status 400."""
_RETRIES_EXHAUSTED: Final = re.compile(r"too many (\d{3}) error responses")
"""When urllib3's Retry gives up, requests raises RetryError, and the status appears only in this message."""
_SMTP_CLOSING: Final = 421
_OUTAGE_ERRNOS: Final = frozenset(
    {errno.ENETDOWN, errno.ENETUNREACH, errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ETIMEDOUT, errno.ECONNREFUSED}
)


class Needs:
    """The dependencies that a handler declares.

    Args:
        declared: One or more names, which may contain arguments or their attributes in braces.
        fields: The handler's arguments, with their default values.
        by_name: Returns the arguments in a payload by name.
        arguments_for: Describes the attributes that templates name.

    Raises:
        InvalidJob: A name is invalid.
    """

    def __init__(
        self,
        declared: str | Iterable[str] | None,
        fields: dict[str, Any],
        by_name: Callable[[Any], dict[str, Any]] = dict,
        arguments_for: Callable[[Sequence[str]], Arguments] = lambda _: {},
    ) -> None:
        if isinstance(declared, str):
            declared = (declared,)
        names = () if declared is None else tuple(declared)
        if len(names) > _MAX_NEEDS:
            raise InvalidJob("needs", f"has {len(names)} names, the limit is {_MAX_NEEDS}")
        self.names = tuple(dict.fromkeys(check_name("needs", name, MAX_NEED_BYTES) for name in names))
        self._fields = fields
        self._by_name = by_name
        self._arguments = arguments_for(self.names)
        self._parts = [name_parts("needs", name, fields, self._arguments) for name in self.names]
        self._attributes = {field for parts in self._parts for _, field in parts if field and field not in fields}
        self._is_static = all(field is None for parts in self._parts for _, field in parts)

    def __bool__(self) -> bool:
        return bool(self.names)

    def of(self, payload: str | bytes) -> tuple[str, ...]:
        """The dependency names for a job with this payload."""
        if self._is_static:
            return self.names
        try:
            text = (
                encryption.unseal(payload)
                if isinstance(payload, str) and payload.startswith(encryption.START)
                else payload
            )
            stored = json.loads(text)
            values = self._fields | self._by_name(stored)
            for attribute in self._attributes:
                [values[attribute]] = look_up(attribute, stored, self._arguments) or [None]
        except Exception:  # the run itself will fail with this error
            return ()
        return tuple(
            need_name("".join(text + ("" if field is None else str(values[field])) for text, field in parts))
            for parts in self._parts
        )

    def unavailable_need(self, payload: str | bytes, error: BaseException) -> str | None:
        """The job's dependency, if it has exactly one and *error* indicates an outage. Otherwise None."""
        if not self.names or not indicates_outage(error):
            return None
        names = self.of(payload)
        return names[0] if len(names) == 1 else None


def name_parts(option: str, name: str, fields: Container[str], arguments: Arguments) -> list[tuple[str, str | None]]:
    """Split the template *name*, given for *option*, into (literal text, argument name) pairs. Raises InvalidJob."""
    try:
        parts = [(text, field) for text, field, spec, conversion in Formatter().parse(name) if not (spec or conversion)]
        has_no_format_specs = len(parts) == len([*Formatter().parse(name)])
    except ValueError as error:
        raise InvalidJob(option, f"{name!r} cannot be read: {error}") from None
    placeholders = [field for _, field in parts if field is not None and field not in fields]
    unknown = next((field for field in placeholders if entry_for(field, arguments) is None), None)
    if unknown is not None or not has_no_format_specs:
        raise InvalidJob(option, f"{name!r}: {placeholder_rule('smtp:{tenant}', unknown)}")
    return parts


def indicates_outage(error: BaseException) -> bool:
    """Whether *error* indicates that an external service is unreachable or temporarily unavailable."""
    try:
        return any(_is_connection_error(cause) or _is_temporary_failure(cause) for cause in _causes(error))
    except Exception:  # a property of the error raised, so treat it as an ordinary failure
        return False


def retry_after_s(error: BaseException) -> float | None:
    """The longest delay that the `Retry-After` header of a temporary failure in *error* asks for, or None."""
    try:
        headers = [_response_headers(cause) for cause in _causes(error) if _is_temporary_failure(cause)]
        values = [value for fields in headers for name, value in fields.items() if name.lower() == "retry-after"]
        return max(filter(None, (parse_retry_after(str(value)) for value in values)), default=None)
    except Exception:  # a property of the error raised, so it has no header that we can read
        return None


def _causes(error: BaseException) -> Iterable[BaseException]:
    # urllib keeps the cause in `reason`.
    return with_causes(error, cause_in_attribute("reason"), depth=_MAX_CAUSE_DEPTH, members=True)


def _response_headers(error: BaseException) -> Any:
    response = getattr(error, "response", None)
    if isinstance(response, dict):  # botocore
        return response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    return getattr(response, "headers", None) or getattr(error, "headers", None) or {}


def _is_connection_error(error: BaseException) -> bool:
    if isinstance(error, ConnectionError | TimeoutError | socket.gaierror):
        return True
    if isinstance(error, OSError) and isinstance(error.errno, int) and error.errno in _OUTAGE_ERRNOS:
        return True
    names = {kind.__name__ for kind in type(error).__mro__}
    return not names.isdisjoint(_OUTAGE_ERRORS) and names.isdisjoint(_USAGE_ERRORS)


def _is_temporary_failure(error: BaseException) -> bool:
    """Whether *error* carries a server's response that indicates a temporary failure."""
    response, recipients = getattr(error, "response", None), getattr(error, "recipients", None)
    if getattr(error, "smtp_code", None) is not None:  # SMTP codes from 500 up are permanent rejections
        return getattr(error, "smtp_code", None) == _SMTP_CLOSING
    if isinstance(recipients, dict):  # smtplib, at RCPT
        return any(answer[0] == _SMTP_CLOSING for answer in recipients.values())
    if isinstance(response, dict) and "ResponseMetadata" in response:  # botocore
        if response.get("Error", {}).get("Code") in _THROTTLING_CODES:
            return True
        status = response["ResponseMetadata"].get("HTTPStatusCode", 0)
    else:
        status = _http_status(error)
    return bool(status == 429 or 500 <= status < 600)


def _http_status(error: BaseException) -> int:
    """The HTTP status that *error* carries, by the attributes of the usual clients; 0 if there is none."""
    if type(error).__name__ == "RetryError" and (match := _RETRIES_EXHAUSTED.search(str(error))):
        return int(match[1])
    response = getattr(error, "response", None)
    for holder, name in (
        (response, "status_code"), (error, "status_code"), (error, "http_status"), (error, "status"), (error, "code"),
    ):  # fmt: skip
        status = getattr(holder, name, None)
        if isinstance(status, int) and not isinstance(status, bool):
            return status
    return 0
