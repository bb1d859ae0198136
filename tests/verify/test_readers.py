"""A test counts as a reader of each file that it can reach, and one page has few readers."""

import re

import pytest

from manual.pages import address, all_pages
from tests.support.service import ROOT
from tests.verify.readers import NOT_THE_WHOLE_TREE, ONLY_NAMING, Readers, sources_of

PAGE, OTHER_TEST, BENCH = "docs/page_one.md", "tests/b/test_other.py", "bench/drain.py"
SHARED = {
    "tests/support/places.py": "ROOT = Path(__file__).resolve().parents[2]\nDOCS = ROOT / 'docs'",
    "tests/support/reading.py": "from tests.support.places import DOCS\ndef page(): (DOCS / 'page_one.md').read_text()",
    "tests/a/conftest.py": "from tests.support import reading\n@pytest.fixture\ndef text(): reading.page()",
    OTHER_TEST: "LIMIT = 3\ndef test_other(): open('docs/page_one.md')",
    BENCH: "def main(): pass",
}


def readers_of(file, source):
    text = f"from tests.support.places import DOCS, ROOT\n{source}"
    return Readers(SHARED | {"tests/a/test_it.py": text}).of([file])


@pytest.mark.parametrize(
    ("file", "source"),
    [
        (PAGE, "def test_it(): (ROOT / 'docs' / 'page_one.md').read_text()"),
        (PAGE, "def test_it(name): assert (DOCS / name).read_text() == ''"),
        (PAGE, "def test_it(name): assert (ROOT / name).read_text() == ''"),
        (PAGE, "def test_it(name): open(f'{ROOT}/{name}')"),
        (PAGE, "def test_it(name): examples(f'{name}.md')"),
        (PAGE, "@pytest.mark.parametrize('name', ['page_one.md'])\ndef test_it(name): examples(name)"),
        (PAGE, "def test_it(): list(ROOT.rglob('*.md'))"),
        (PAGE, "def test_it(): list(ROOT.glob('**/*'))"),
        (PAGE, "def test_it(): os.walk(ROOT)"),
        (PAGE, "def test_it(): os.walk(os.path.dirname(__file__) + '/../..')"),
        (PAGE, "def test_it(place): shutil.copytree(DOCS, place)"),
        (PAGE, "def test_it(): run(['git', 'grep', 'word'], cwd=ROOT)"),
        (PAGE, "def test_it(): run('git ls-files | xargs cat', shell=True, cwd=ROOT)"),
        (PAGE, "def test_it(): run(['make', 'site'], cwd=ROOT)"),
        (PAGE, "def test_it(): run(['sh', '-c', 'wc docs/*'], cwd=ROOT)"),
        (PAGE, "def test_it(): run([python, '-m', 'tests.support.reading'])"),
        (PAGE, "def test_it(): run([python, '-m', 'pytest', 'tests/b'], cwd=ROOT)"),
        (PAGE, "def test_it(): run([python, '-m', 'pytest'], cwd=ROOT)"),
        (PAGE, "def test_it(text): pass"),
        (PAGE, "pytestmark = pytest.mark.usefixtures('text')\ndef test_it(): pass"),
        (PAGE, "@pytest.fixture(autouse=True)\ndef always(text): pass\ndef test_it(): pass"),
        (PAGE, "@handler('a')\ndef work(): open('docs/page_one.md')\ndef test_it(service): service(handlers=__name__)"),
        (PAGE, "import tests.support.reading\ndef test_it(): tests.support.reading.page()"),
        (PAGE, "def test_it():\n    from ..support.reading import page as read\n    read()"),
        (PAGE, "from tests.b.test_other import test_other as test_it"),
        (PAGE, "if FULL:\n    def test_it(): open('docs/page_one.md')"),
        (OTHER_TEST, "from tests.b.test_other import LIMIT\ndef test_it(): pass"),
        (OTHER_TEST, "def test_it(service): service(handlers='tests.b.test_other')"),
        (OTHER_TEST, "def test_it(): list(Path(__file__).parents[1].rglob('test_*.py'))"),
        ("tests/b/test_gone.py", "from tests.b import test_gone\ndef test_it(): pass"),
        (BENCH, "def test_it(): run([python, '-c', 'from bench import drain'])"),
        (BENCH, "def test_it(): run([python, '-c', 'from bench import idle, drain'])"),
        (BENCH, "from bench import drain\ndef test_it(): pass"),
        (BENCH, "def test_it(): run([python, '-m', 'bench', 'drain'])"),
        (BENCH, "def test_it(name): import_module(f'bench.{name}')"),
    ],
)
def test_each_way_to_a_file_makes_a_reader(file, source):
    assert "tests/a/test_it.py::test_it" in readers_of(file, source)


@pytest.mark.parametrize(
    "source",
    [
        "def test_it(): (DOCS / 'page_two.md').read_text()",
        "def test_it():\n    'See docs/page_one.md.'",
        "def test_it(): run([python, '-m', 'supervisor'], cwd=ROOT, env={'PYTHONPATH': str(ROOT)})",
        "def test_it(): list((ROOT / 'supervisor').rglob('*.py'))",
        "def test_it(): pass\ndef test_another(text): pass",
    ],
)
@pytest.mark.parametrize("file", [PAGE, OTHER_TEST, BENCH])
def test_other_tests_are_not_readers(file, source):
    assert "tests/a/test_it.py::test_it" not in readers_of(file, source)


@pytest.mark.timeout(400)
def test_in_this_suite_a_page_voids_each_test_file_that_names_it_and_little_else():
    sources = sources_of(ROOT)
    readers = Readers(sources)
    for page in ("README.md", *(f"docs/{address(file)}" for file in all_pages())):
        voided = readers.of([page])
        named = re.compile(rf'"(docs/)?{re.escape(page.removeprefix("docs/"))}"').search
        naming = {file for file, text in sources.items() if "/test_" in file and named(text)}
        assert naming - {test.partition("::")[0] for test in voided} == set(), page
        assert len(voided) < len(readers.tests) / 10, (
            f"{page} voids much of make verify. Does a new shared helper pass the root on? See verify/readers.py."
        )

    for entry in NOT_THE_WHOLE_TREE | ONLY_NAMING:
        file, _, name = entry.partition("::")
        assert re.search(rf"^(def |class )?{name}\b", sources[file], re.MULTILINE), f"{entry} is gone"
