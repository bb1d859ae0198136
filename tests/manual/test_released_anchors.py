"""Links into the manuals of earlier releases still work, directly or by manual/moved.toml. This needs the history."""

import re
import subprocess

import pytest

from manual.moved import MOVED, RENAMED, current
from manual.pages import DOCS, ROOT, anchors, targets
from tests.upgrade.releases import COMMITS, PUBLISHED

SHIPPED = ("supervisor", "handlers", "deploy", "Dockerfile", "compose.yaml", ".env.example", ":!*.md")
PRINTED = r"\bdocs/((?:reference/)?[a-z-]+\.md(?:#[\w-]+)?)"


def git(*words: str) -> str:
    return subprocess.check_output(["git", *words], cwd=ROOT, encoding="utf-8")


def exists(address: str) -> bool:
    page, _, anchor = address.partition("#")
    if not (DOCS / page).exists():
        return False
    return not anchor or anchor in targets((DOCS / page).read_text(encoding="utf-8"))


def test_links_to_the_pages_and_sections_of_the_last_release_still_work() -> None:
    """If you remove a page or rename a heading, add it to manual/moved.toml."""
    addresses = []
    for path in git("ls-tree", "--name-only", PUBLISHED, "README.md", "docs/", "docs/reference/").split():
        if path.endswith(".md"):
            page, text = f"../{path}".removeprefix("../docs/"), git("show", f"{PUBLISHED}:{path}")
            addresses += [page, *(f"{page}#{one}" for one in targets(text) - set(anchors(text)[:1]))]
    assert "durable.md#waiting" in addresses
    assert sorted(one for one in addresses if not exists(current(one))) == []


@pytest.mark.parametrize("release", COMMITS)
def test_the_links_that_a_release_prints_still_work(release: str) -> None:
    """Released alerts link to docs/operations.md, where nothing redirects. Other paths need only be in moved.toml."""
    text = git("grep", "-hIF", ".md", COMMITS[release], "--", *SHIPPED)
    paths = set(re.findall(PRINTED, text))
    assert "operations.md#supervisorabsent" in paths
    assert sorted(one for one in paths if not exists(one if one.startswith("operations.md") else current(one))) == []
    links = re.findall(r"\(([a-z-]+\.md(?:#[\w-]+)?)\)", text)  # these become links of the generated pages
    assert sorted(one for one in links if not exists(current(one))) == []


def test_the_links_that_this_code_prints_need_no_redirect() -> None:
    paths = set(re.findall(PRINTED, git("grep", "-hIF", ".md", "--", *SHIPPED)))
    assert "reference/commands.md#dry-runs" in paths
    assert sorted(one for one in paths if not exists(one)) == []


def test_each_move_leads_from_a_place_that_is_gone_to_one_that_exists() -> None:
    moves = {f"{page}#{anchor}": new for page, found in MOVED.items() for anchor, new in found.items()}
    moves |= RENAMED
    assert {old: new for old, new in moves.items() if exists(old) or not exists(new)} == {}
