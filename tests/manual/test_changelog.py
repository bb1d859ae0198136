"""The form of CHANGELOG.md."""

import re

from tests.support.service import ROOT

HEADINGS = ["Before you upgrade", "Changed behaviour", "New", "Fixed"]


def releases() -> list[list[tuple[str, str]]]:
    """The headings and texts of each release, the newest first."""
    _, *sections = (ROOT / "CHANGELOG.md").read_text().split("\n## ")
    return [[part.partition("\n")[::2] for part in release.split("\n### ")[1:]] for release in sections]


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


def test_the_steps_before_the_newest_upgrade_stay_short():
    """Make room by letting `supervisor check` report a break, not by leaving out a step."""
    newest = next(filter(None, releases()))  # a release adds an empty section
    assert len(dict(newest).get("Before you upgrade", "").split()) <= 400
