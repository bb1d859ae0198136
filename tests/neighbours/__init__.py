"""Libraries that change Python too: handlers have the same effects beside them as in a plain program."""

import pytest

pytest.register_assert_rewrite("tests.neighbours.comparison")
