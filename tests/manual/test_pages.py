"""The index has the titles of the pages, and generated pages name their source."""

import re

import pytest

from manual.pages import DOCS, GENERATED, INDEX, ROOT, address, all_pages, anchor, written
from manual.words import report
from supervisor.service.worker.lifecycle.gevent_check import ADVICE


def test_the_word_count_covers_the_written_pages_only() -> None:
    guides, reference = (
        {name: int(count.replace(",", "")) for count, name in re.findall(r"([\d,]+) (.+)", part)}
        for part in report().split("\n\n")
    )
    assert guides.pop(f"in {len(guides) - 1} guides") == sum(guides.values())
    assert reference.pop(f"in {len(reference) - 1} reference pages") == sum(reference.values())
    assert "workflows.md" in guides
    assert "reference/workflows.md" in reference
    assert sorted([*guides, *reference]) == sorted(map(address, written()))
    counts = guides | reference
    assert counts["README.md"] == len((ROOT / "README.md").read_text(encoding="utf-8").split())
    assert not counts.keys() & set(GENERATED)


def test_the_manual_and_the_readme_stay_short() -> None:
    """Make room by leaving things out, not by compressing sentences."""
    counts = {address(page): len(page.read_text(encoding="utf-8").split()) for page in written()}
    assert sum(counts.values()) <= 86_000
    assert counts["README.md"] <= 900


@pytest.mark.parametrize("name", GENERATED)
def test_a_generated_page_names_its_generator(name: str) -> None:
    assert re.search(r"`(make|python -m) [^`]+`[^.]* (writes|wrote)", (DOCS / name).read_text(encoding="utf-8"))


def test_the_glossaries_define_no_term_twice() -> None:
    design = (ROOT / "supervisor/README.md").read_text(encoding="utf-8").split("## Words")[1].split("\n## ")[0]
    cells = re.findall(
        r"(?m)^\| (?!word \|)(.*?) \|", design + (DOCS / "reference/glossary.md").read_text(encoding="utf-8")
    )
    terms = [anchor(term) for cell in cells for term in cell.split(", ")]
    assert {"run", "lane-mark"} <= set(terms)
    assert [term for term in terms if terms.count(term) > 1] == []


def test_the_index_lists_each_page_by_its_title() -> None:
    entries = re.findall(r"(?m)^\* \[(.*)\]\(([\w/-]+\.md)\): \S", INDEX.read_text(encoding="utf-8"))
    titles = [(DOCS / page).read_text(encoding="utf-8").partition("\n")[0] for _, page in entries]
    assert len(entries) == len(all_pages()) - 1
    assert titles == [f"# {title}" for title, _ in entries]


def test_the_folder_has_only_the_guides_and_the_pages_for_monitoring() -> None:
    guides = re.findall(r"\]\(([\w-]+\.md)\): ", INDEX.read_text(encoding="utf-8").partition("\n## Reference\n")[0])
    assert sorted(page.name for page in DOCS.glob("*.md")) == sorted(
        [*guides, "index.md", "operations.md", "metrics.md"]
    )
    assert len(guides) + 3 <= 35


def test_every_page_advises_the_call_of_gevent_that_workers_support() -> None:
    """With only `thread=False`, thread pools hang."""
    text = "".join(page.read_text(encoding="utf-8") for page in written())
    assert set(re.findall(r"monkey\.patch_all\([^)]+\)", text)) == {ADVICE}
