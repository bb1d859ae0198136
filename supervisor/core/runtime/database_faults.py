"""Names the cause of a database error in fixed words, for pages that anyone may read.

A *fault* is a SQLSTATE, or empty if the cause is unknown. A failed connection has no SQLSTATE, so its fault is derived
from the message of the server or the pooler.

Always true: a description contains no text of the error, which may name a host, a role or data. The log has that text.
"""

from typing import Final, NamedTuple

NO_CONNECTION: Final = "08001"
TOO_MANY_CONNECTIONS: Final = "53300"


class _Cause(NamedTuple):
    description: str
    remedy: str
    phrases: tuple[str, ...] = ()


_CAUSES: Final = {
    "28P01": _Cause(
        "the server refuses the password",
        "put the current password or token into the connection string",
        ("authentication failed", "no password supplied"),
    ),
    "28000": _Cause(
        "the server does not let this role log in",
        "check the role's LOGIN and CONNECT privileges, and pg_hba.conf",
        ("pg_hba.conf", "not permitted to log in", "permission denied for database"),
    ),
    "53100": _Cause("the server's disk is full", "free or add disk space on the server", ("no space left on device",)),
    "53200": _Cause("the server is out of memory", "see the server's log", ("out of memory", "out of shared memory")),
    TOO_MANY_CONNECTIONS: _Cause(
        "a connection limit has been reached",
        "close other connections, or raise the limit that the error names",
        ("too many clients", "too many connections", "connection slots", "no more connections", "max client"),
    ),
    "25006": _Cause(
        "the server is read-only",
        "connect to the server that accepts writes, or find out why this one was made read-only",
        ("is read-only", "read-only transaction", "no longer accepts writes"),
    ),
    "42501": _Cause("the role lacks a privilege", "run supervisor doctor, which lists the missing privileges"),
    "55P03": _Cause("a wait for a lock timed out", "look for blocking sessions in pg_stat_activity"),
    "57014": _Cause("a statement timed out or was cancelled", "look for blocking sessions in pg_stat_activity"),
    NO_CONNECTION: _Cause("connecting fails, and the log says why", ""),
}


def fault_of(error: BaseException | str) -> str:
    """The fault of an error, or of its message."""
    if sqlstate := getattr(error, "sqlstate", None):
        return str(sqlstate)
    text = str(error).lower()
    return next((fault for fault, cause in _CAUSES.items() if any(phrase in text for phrase in cause.phrases)), "")


def describe(fault: str) -> str:
    """The cause as a clause, such as "the server's disk is full". Empty if it is unknown."""
    return _CAUSES[fault].description if fault in _CAUSES else fault and f"the server reports SQLSTATE {fault}"


def with_cause(problem: str, fault: str) -> str:
    """*problem*, followed by its cause if that is known."""
    return f"{problem}: {describe(fault)}" if fault else problem


def remedy_for(fault: str) -> str:
    """What an operator can do about the fault. Empty if nothing specific is known."""
    return _CAUSES[fault].remedy if fault in _CAUSES else ""
