"""Links into the manual of the last release still work. This needs the git history."""

import subprocess

from manual.pages import ROOT, anchors, targets
from tests.upgrade.releases import COMMITS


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
