"""Each folder of docs/examples passes its own tests: from a wheel, in an environment that has nothing else.

With TEST_FULL=1 each example has an environment to itself. Otherwise the examples share one.
"""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from tests.support.packages import installed
from tests.support.pages import examples
from tests.support.servers import Server
from tests.support.sizes import FULL

ROOT: Final = Path(__file__).parents[2]
EXAMPLES: Final = sorted(found.parent.name for found in (ROOT / "docs/examples").glob("*/requirements.txt"))
UNPINNED: Final = {"arq_rq_dramatiq": ("redis",)}  # arq needs an older one than Celery, so they share no environment

pytestmark = pytest.mark.timeout(400)  # installing waits for downloads


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Returns the programs of an environment for an example."""
    made: dict[tuple[str, ...], Path] = {}

    def find(example: str) -> Path:
        examples = [example] if FULL or example in UNPINNED else [one for one in EXAMPLES if one not in UNPINNED]
        if tuple(examples) not in made:
            place = tmp_path_factory.mktemp("environment")
            wanted = [f"--requirement={ROOT}/docs/examples/{name}/requirements.txt" for name in examples]
            unpinned = UNPINNED.get(example, ())
            made[*examples] = installed(place, *wanted, unpinned=unpinned)
        return made[*examples]

    return find


@pytest.mark.slow
@pytest.mark.parametrize("example", EXAMPLES)
def test_an_example_passes_its_tests(
    example: str, environment: Callable[[str], Path], server: Server, tmp_path: Path
) -> None:
    programs = environment(example)
    place = tmp_path / example  # a copy, out of reach of this repository's modules and settings
    shutil.copytree(ROOT / "docs/examples" / example, place, ignore=shutil.ignore_patterns("__pycache__", ".*"))
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "PYTHON", "PG"))}

    done = subprocess.run(
        [str(programs / "python"), "-m", "pytest", "-q", "-ra"],
        cwd=place,
        env={**kept, "PATH": f"{programs}:{kept['PATH']}", "SUPERVISOR_TEST_DATABASE_URL": server.conninfo()},
        capture_output=True,
        text=True,
        timeout=300,
    )

    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout, done.stdout


#: The example that each block of a page is taken from.
SHOWN: Final = {
    "fastapi.md": ["fastapi"] * 4 + ["flask"] * 2,
    "examples/documents/README.md": ["documents"] * 5,
    "examples/saga/README.md": ["saga"] * 10,
    "tenants.md": ["tenant_schemas", "tenant_databases"],
}


@pytest.mark.parametrize("page", SHOWN)
def test_a_page_shows_the_files_that_are_tested(page: str) -> None:
    for block, example in zip(examples(page, __file__), SHOWN[page], strict=True):
        folder = os.path.relpath(ROOT / "docs/examples" / example, (ROOT / "docs" / page).parent)
        assert f"]({folder})" in (ROOT / "docs" / page).read_text(encoding="utf-8")
        assert block.code in (ROOT / "docs/examples" / example / block.file).read_text(encoding="utf-8"), block.file
