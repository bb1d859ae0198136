"""Each neighbour in each order, on two Pythons with the installed wheel. Only `make neighbours` runs this."""

import itertools

import pytest

from tests.neighbours.comparison import ORDERS, compare
from tests.support import once, packages
from tests.support.sizes import FULL

NEIGHBOURS = ("sentry", "opentelemetry", "ddtrace", "gevent", "coverage", "anyio", "loguru", "structlog", "eager")
LIBRARIES = (
    *("anyio", "coverage", "ddtrace==4.16.1", "gevent", "loguru", "sentry-sdk", "opentelemetry-sdk"),
    *("opentelemetry-instrumentation-asyncio", "opentelemetry-instrumentation-threading"),
)
UNPINNED = ("opentelemetry-api", "opentelemetry-sdk", "opentelemetry-semantic-conventions")
"""Each release of the instrumentations requires one exact release of these, which may be older than constraints.txt."""
FILES = ("source", "pyc")
CASES = [
    (version, neighbour, order, files)
    for number, (neighbour, version, order) in enumerate(itertools.product(NEIGHBOURS, ("3.11", "3.14"), ORDERS))
    for files in (FILES if FULL else [FILES[number % 2]])
    if (version, neighbour) != ("3.11", "eager")
]
"""Each order gets source on one Python and .pyc files on the other. With TEST_FULL it gets both on both."""


def installed(version):
    def install(place):
        packages.installed(place, *LIBRARIES, python=packages.python_of(version), unpinned=UNPINNED)

    return str(once.made(f"neighbours-{version}", install) / "bin/python")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("version", "neighbour", "order", "files"), CASES)
def test_the_effects_are_those_of_plain_python(db, tmp_path, version, neighbour, order, files):
    compare(db, tmp_path, neighbour, order, python=installed(version), compiled=files == "pyc")
