"""The index has the titles of the pages, old links still work, and generated pages name their source."""

import re
import subprocess

import pytest

from manual.pages import DOCS, GENERATED, INDEX, ROOT, anchor, anchors, targets
from manual.words import report
from tests.upgrade.releases import COMMITS


def test_the_word_count_covers_the_written_pages_only() -> None:
    counts = {name: int(count.replace(",", "")) for count, name in re.findall(r"([\d,]+) (.+)", report())}
    assert counts.pop("in total") == sum(counts.values())
    assert counts["README.md"] == len((ROOT / "README.md").read_text(encoding="utf-8").split())
    assert not counts.keys() & set(GENERATED)


@pytest.mark.parametrize("name", GENERATED)
def test_a_generated_page_says_what_writes_it(name: str) -> None:
    assert re.search(r"`(make|python -m) [^`]+`[^.]* (writes|wrote)", (DOCS / name).read_text(encoding="utf-8"))


def test_the_glossaries_define_no_term_twice() -> None:
    design = (ROOT / "supervisor/README.md").read_text(encoding="utf-8").split("## Words")[1].split("\n## ")[0]
    cells = re.findall(r"(?m)^\| (?!word \|)(.*?) \|", design + (DOCS / "glossary.md").read_text(encoding="utf-8"))
    terms = [anchor(term) for cell in cells for term in cell.split(", ")]
    assert {"run", "lane-mark"} <= set(terms)
    assert [term for term in terms if terms.count(term) > 1] == []


def test_the_index_lists_each_page_by_its_title() -> None:
    entries = re.findall(r"(?m)^\* \[(.*)\]\(([\w-]+\.md)\)$", INDEX.read_text(encoding="utf-8"))
    titles = [(DOCS / page).read_text(encoding="utf-8").partition("\n")[0] for _, page in entries]
    assert len(entries) > 60
    assert titles == [f"# {title}" for title, _ in entries]


def test_links_to_the_sections_of_the_last_release_still_work() -> None:
    """If you rename a heading, keep its anchor with `<a id="old-name"></a>`."""

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=ROOT, encoding="utf-8")

    *_, commit = COMMITS.values()
    pages = [name for name in git("ls-tree", "--name-only", commit, "README.md", "docs/").split() if ".md" in name]
    lost = []
    for page in pages:
        _title, *sections = anchors(git("show", f"{commit}:{page}"))
        lost += [f"{page}#{one}" for one in set(sections) - targets((ROOT / page).read_text(encoding="utf-8"))]
    assert "docs/durable.md" in pages
    assert sorted(lost) == []
