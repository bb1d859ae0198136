"""Everything that a program could name in any release still exists: surface.txt lists it, in the form of surface.py.

Never remove a line from that file. After a release, run this test with TEST_RECORD_SURFACE=1 to add the new items that
the manual names.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from manual.pages import all_pages
from tests.support.service import ROOT

RELEASED = Path(__file__).with_name("surface.txt")


def documented(items):
    words = set(re.findall(r"\w+", " ".join(page.read_text() for page in all_pages())))
    return {item for item in items if words.issuperset(re.findall(r"\w+", item.partition(" ")[2]))}


def test_no_name_parameter_command_setting_function_or_metric_of_a_release_is_gone(db):
    command = [sys.executable, "-m", "tests.upgrade.surface", db.conninfo]
    present = set(subprocess.check_output(command, cwd=ROOT, text=True).splitlines())
    released = set(RELEASED.read_text().splitlines())

    assert sorted(released - present) == []

    if os.environ.get("TEST_RECORD_SURFACE"):
        RELEASED.write_text("".join(f"{item}\n" for item in sorted(released | documented(present))))
