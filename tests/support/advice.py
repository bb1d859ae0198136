"""Expects a warning of `runtime/advice.py`, as `pytest.warns` does for those of Python."""

import re
from collections.abc import Iterator
from contextlib import contextmanager

from supervisor.core.runtime.advice import redirected


@contextmanager
def advised(match: str) -> Iterator[None]:
    """Fail unless the block reports a warning with the pattern *match*."""
    said: list[str] = []
    with redirected(said.append):
        yield
    assert any(re.search(match, text) for text in said), said
