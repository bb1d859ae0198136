"""Each use of an area is known, so that `make verify` keeps no stale result after a change to that area."""

import pytest

from tests.support.service import ROOT
from tests.verify.areas import AREAS, Area
from tests.verify.users import Sources

SHOP = Area("shop", ("supervisor/shop/",), ("tests/shop/",), {"supervisor/cli.py": "checkout"})


@pytest.fixture(scope="module")
def sources():
    return Sources(ROOT)


@pytest.mark.parametrize("area", AREAS, ids=lambda area: area.name)
def test_each_file_of_the_product_that_refers_to_an_area_is_listed_as_an_entrance(sources, area):
    assert sources.entrances(area) == set(area.entrances)


@pytest.mark.parametrize("area", AREAS, ids=lambda area: area.name)
def test_each_path_of_an_area_exists(area):
    paths = (*area.code, *area.tests, *area.shared, *area.harness)
    assert [path for path in paths if not any(ROOT.glob(f"{path}*"))] == []


def written(root, files):
    for name, text in {"Makefile": "", "supervisor/shop/__init__.py": "", **files}.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    return Sources(root)


@pytest.mark.parametrize(
    "code",
    [
        "lazy from supervisor.shop.cart import total",
        "def late():\n    from supervisor import (\n        errors,\n        shop,\n    )",
        "from supervisor.shop import *",
        "import supervisor.shop",
        "PROGRAM = ('-m', 'pg_supervisor.shop')",
    ],
)
def test_each_kind_of_reference_makes_an_entrance_and_a_remark_does_not(tmp_path, code):
    files = {"supervisor/new.py": code, "supervisor/other.py": '"""See supervisor.shop."""\n# import supervisor.shop'}
    assert written(tmp_path, files).entrances(SHOP) == {"supervisor/new.py"}


@pytest.mark.parametrize(
    ("code", "helper"),
    [
        ("run('checkout')", "tests/support/unused.py"),
        ("from tests.support.till import pay", "tests/support/till.py"),
        ("from tests.support import till", "tests/support/till.py"),
        ("service(handlers='tests.db.till')", "tests/db/till.py"),
        ("run('-m', 'tests.till')", "tests/till/__main__.py"),
        ("run(HERE / 'till.py')", "tests/db/till.py"),
        ("run('scripts/till.sh')", "scripts/till.sh"),
        ("run(DOCS / 'examples' / 'till')", "docs/examples/till/app.py"),
        ("examples('tutorial.md', __file__)", "docs/tutorial.md"),
        ("", "tests/db/conftest.py"),
    ],
)
def test_a_test_uses_an_area_through_whatever_it_refers_to(tmp_path, code, helper):
    use = "```sh\ncheckout\n```" if helper.endswith(".md") else "checkout()"
    files = {"tests/db/test_new.py": code, helper: use, "tests/test_other.py": '"""Not the shop."""'}
    assert written(tmp_path, files).users(SHOP) == {"tests/db/test_new.py", helper}
