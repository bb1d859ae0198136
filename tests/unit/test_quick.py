"""`make test` leaves no folder of the product out."""

from tests.support.service import ROOT


def test_each_folder_has_a_file_among_the_quick_tests():
    lines = [line for line in (ROOT / "tests/quick.txt").read_text().splitlines() if not line.startswith("#")]
    named = {folder for line in lines for folder in line.partition("#")[2].split()}
    assert named == {one.parent.name for one in (ROOT / "supervisor").glob("*/__init__.py")}
