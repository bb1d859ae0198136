"""The manual stays short. `make words` prints the figures, and CONTRIBUTING.md says how to make room."""

import re

import pytest

from manual.pages import DOCS, GENERATED
from manual.words import Length, lengths


@pytest.mark.parametrize("length", lengths(), ids=lambda length: length.what)
def test_the_manual_keeps_to_its_length(length: Length) -> None:
    assert 0 < length.now <= length.most


@pytest.mark.parametrize("name", GENERATED)
def test_a_page_that_is_not_counted_says_what_writes_it(name: str) -> None:
    assert re.search(r"`(make|python -m) [^`]+`[^.]* (writes|wrote)", (DOCS / name).read_text(encoding="utf-8"))
