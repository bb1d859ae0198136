"""The form of CHANGELOG.md."""

import re

from tests.support.service import ROOT

HEADINGS = ["Before you upgrade", "Changed behaviour", "New", "Fixed"]


def releases() -> list[list[tuple[str, str]]]:
    """The headings and texts of each release but the first, which had nothing to upgrade from."""
    _, *later, _first = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    return [[part.partition("\n")[::2] for part in release.split("\n### ")[1:]] for release in later]


def test_each_release_has_its_headings_in_order():
    for parts in releases():
        assert [heading for heading, _ in parts] == [heading for heading in HEADINGS if heading in dict(parts)]


def test_more_than_five_things_to_do_before_an_upgrade_are_numbered_steps():
    for parts in releases():
        text = dict(parts).get("Before you upgrade", "")
        if numbers := [int(number) for number in re.findall(r"(?m)^(\d+)\. ", text)]:
            assert numbers == list(range(1, len(numbers) + 1))
            assert re.findall(r"(?m)^\* .*", text) == [], "put each of these into the step in which a user does it"
        else:
            assert len(re.findall(r"(?m)^ *\* ", text)) <= 5
