"""The form of CHANGELOG.md."""

import re

from tests.support.service import ROOT

HEADINGS = ["Before you upgrade", "Changed behaviour", "New", "Fixed"]


def test_each_release_has_its_headings_in_order_and_asks_for_five_things_at_most_before_an_upgrade():
    _, *releases, _first = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    for release in releases:
        parts = [part.partition("\n")[::2] for part in release.split("\n### ")[1:]]
        assert [heading for heading, _ in parts] == [heading for heading in HEADINGS if heading in dict(parts)]
        assert len(re.findall(r"^ *\* ", dict(parts).get("Before you upgrade", ""), re.MULTILINE)) <= 5
