"""Everything that the manual of the last release shows still exists, unless the changelog says that it is gone.

surface.txt lists these items, in the form of surface.py. Do not edit it: to remove an item, name it in backticks in the
changelog's newest section. After a release, run this file with TEST_RECORD_SURFACE=1 to write the list anew.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from manual.pages import all_pages
from tests.support.service import ROOT

RELEASED = Path(__file__).with_name("surface.txt")


def documented(items):
    manual = " ".join(page.read_text() for page in all_pages())
    words, functions = set(re.findall(r"\w+", manual)), set(re.findall(r"\bsupervisor\.(\w+)\(", manual))

    def is_shown(item):
        if item.startswith("sql function "):
            return re.findall(r"\w+", item)[2] in functions
        return words.issuperset(re.findall(r"\w+", item.partition(" ")[2]))

    return set(filter(is_shown, items))


def unannounced(gone, changelog):
    """The items of *gone* that the newest section does not name. A name also covers what has gone with it."""
    newest = changelog.replace("\n## Unreleased\n\n## ", "\n## ").split("\n## ")[1]  # a release adds an empty section
    quoted = {word for code in re.findall(r"`+([^`]+)`+", newest) for word in re.findall(r"[\w-]+", code)}
    named = [item for item in gone if re.findall(r"[\w-]+", item)[-1] in quoted]
    parts_of_named = tuple(item + mark for item in named for mark in ".(= ")
    parts_of_named += tuple(item.removesuffix(")") for item in named if item.endswith("()"))
    return sorted(item for item in {*gone} - {*named} if not item.startswith(parts_of_named))


def test_the_changelog_names_each_name_parameter_command_setting_function_or_metric_that_is_gone(db):
    command = [sys.executable, "-m", "tests.upgrade.surface", db.conninfo]
    present = set(subprocess.check_output(command, cwd=ROOT, text=True).splitlines())
    gone = set(RELEASED.read_text().splitlines()) - present

    assert unannounced(gone, (ROOT / "CHANGELOG.md").read_text()) == []

    if os.environ.get("TEST_RECORD_SURFACE"):
        RELEASED.write_text("".join(f"{item}\n" for item in sorted(documented(present))))


@pytest.mark.parametrize(
    ("name", "gone"),
    [
        ("Job.nap()", ["py supervisor.Job.nap", "py supervisor.Job.nap(seconds)", "py supervisor.Job.nap(seconds?)"]),
        ("hurry=", ["py supervisor.enqueue(hurry)", "py supervisor.enqueue(hurry?)"]),
        ("supervisor.old", ["py import pg_supervisor.old", "py supervisor.old", "py supervisor.old.Thing"]),
        ("jobs poke", ["cli supervisor jobs poke", "cli supervisor jobs poke --json"]),
        ("--at-once", ["cli supervisor run --at-once"]),
        ("SUPERVISOR_PACE", ["env SUPERVISOR_PACE", "env SUPERVISOR_PACE=slow"]),
        ("threads", ["env SUPERVISOR_PATCHES_OFF=threads"]),
        ("poke()", ["sql function poke()", "sql function poke(p_id)"]),
        ("supervisor_pokes_total", ["metric supervisor_pokes_total"]),
    ],
)
def test_an_item_may_be_gone_only_if_the_newest_section_has_its_name_in_backticks(name, gone):
    changelog = "# Changelog\n\n## Unreleased\n\n* `one` {} `two`\n\n## 1.0.0\n\n* {}\n".format

    assert unannounced(gone, changelog(f"`{name}`", "")) == []
    assert unannounced(gone, changelog(name, "")) == gone
    assert unannounced(gone, changelog("", f"`{name}`")) == gone


def test_a_name_covers_neither_a_longer_one_nor_the_members_of_a_class_that_stays():
    gone = ["py supervisor.Job.nap", "py supervisor.Job.naps", "py supervisor.Job.rest"]

    assert unannounced(gone, "# Changelog\n\n## Unreleased\n\n* `Job.nap`\n") == gone[1:]
