"""The neighbours that the environment of the tests has, in one order each. `make neighbours` runs all (matrix.py)."""

import pytest

from tests.neighbours.comparison import compare


@pytest.mark.parametrize(
    ("neighbour", "order"),
    [
        ("sentry", "import"),
        *(
            pytest.param(*one, marks=pytest.mark.slow)
            for one in (("gevent", "import"), ("anyio", "import"), ("structlog", "hook"))
        ),
    ],
)
def test_the_effects_are_those_of_plain_python(db, tmp_path, neighbour, order):
    compare(db, tmp_path, neighbour, order, compiled=neighbour == "anyio")
