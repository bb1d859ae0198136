"""Each neighbour in each order, with the installed wheel. Only `make neighbours` runs this."""

import itertools

import pytest

from tests.neighbours.comparison import ORDERS, compare
from tests.support import once, packages
from tests.support.sizes import FULL

NEIGHBOURS = ("sentry", "opentelemetry", "ddtrace", "gevent", "coverage", "anyio", "loguru", "structlog", "eager")
LIBRARIES = (
    *("anyio", "coverage", "ddtrace==4.18.1", "gevent", "loguru", "sentry-sdk", "opentelemetry-sdk"),
    *("opentelemetry-instrumentation-asyncio", "opentelemetry-instrumentation-threading"),
)
UNPINNED = ("opentelemetry-api", "opentelemetry-sdk", "opentelemetry-semantic-conventions")
"""Each release of the instrumentations requires one exact release of these, which may be older than constraints.txt."""
FILES = ("source", "pyc")
CASES = [
    (neighbour, order, files)
    for number, (neighbour, order) in enumerate(itertools.product(NEIGHBOURS, ORDERS))
    for files in (FILES if FULL else [FILES[number % 2]])
]
"""The cases alternate between source and .pyc files. With TEST_FULL each gets both."""


def installed():
    def install(place):
        packages.installed(place, *LIBRARIES, unpinned=UNPINNED)

    return str(once.made("neighbours", install) / "bin/python")


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("neighbour", "order", "files"), CASES)
def test_the_effects_are_those_of_plain_python(db, tmp_path, neighbour, order, files):
    compare(db, tmp_path, neighbour, order, python=installed(), compiled=files == "pyc")
