"""The alerts that users have installed link to docs/operations.md, so its headings stay. This needs the history."""

import re
import subprocess

import pytest

from manual.pages import DOCS, ROOT, anchors
from tests.upgrade.releases import COMMITS


@pytest.mark.parametrize("release", COMMITS)
def test_the_runbooks_that_the_alerts_of_a_release_link_to_still_exist(release: str) -> None:
    command = ["git", "grep", "-hIF", "operations.md#", COMMITS[release], "--", "deploy", "supervisor", ":!*.md"]
    linked = set(re.findall(r"docs/operations\.md#([\w-]+)", subprocess.check_output(command, cwd=ROOT, text=True)))
    assert "supervisorabsent" in linked
    assert sorted(linked.difference(anchors((DOCS / "operations.md").read_text(encoding="utf-8")))) == []
