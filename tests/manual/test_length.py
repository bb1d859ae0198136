"""The manual stays short. `make words` prints the figures, and CONTRIBUTING.md says how to make room."""

import re

import pytest

from manual.pages import DOCS, GENERATED, ROOT, anchor
from manual.words import Length, lengths


@pytest.mark.parametrize("length", lengths(), ids=lambda length: length.what)
def test_the_manual_keeps_to_its_length(length: Length) -> None:
    assert 0 < length.now <= length.most


@pytest.mark.parametrize("name", GENERATED)
def test_a_page_that_is_not_counted_says_what_writes_it(name: str) -> None:
    assert re.search(r"`(make|python -m) [^`]+`[^.]* (writes|wrote)", (DOCS / name).read_text(encoding="utf-8"))


def test_the_glossaries_define_no_term_twice() -> None:
    design = (ROOT / "supervisor/README.md").read_text(encoding="utf-8").split("## Words")[1].split("\n## ")[0]
    cells = re.findall(r"(?m)^\| (?!word \|)(.*?) \|", design + (DOCS / "glossary.md").read_text(encoding="utf-8"))
    terms = [anchor(term) for cell in cells for term in cell.split(", ")]
    assert {"run", "lane-mark"} <= set(terms)
    assert [term for term in terms if terms.count(term) > 1] == []
