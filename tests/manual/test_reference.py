"""The pages of the reference are current, and have all that the running product has."""

import importlib
import inspect
import re

import pytest

from manual.pages import DOCS, README, all_pages, anchor, anchors
from manual.reference import PAGES, commands, markdown, python, schema, sql
from supervisor.core.db.schema.migrate import migrate
from supervisor.tools.cli.app import run
from tests.support.database import Database


def page(name: str) -> str:
    return (DOCS / name).read_text(encoding="utf-8")


@pytest.mark.parametrize("name", PAGES)
def test_a_generated_page_is_current(name: str) -> None:
    assert page(name).splitlines() == PAGES[name]().splitlines(), "run `make docs`"


def test_the_file_of_the_schema_is_current_and_begins_with_the_jobs(blank_db: Database) -> None:
    migrate(blank_db.conninfo)
    text = schema.FILE.read_text(encoding="utf-8")
    assert text.splitlines() == schema.document(blank_db.connect()).splitlines(), "run `make docs`"
    assert re.findall(r"table (\w+) \(", text)[:3] == ["job", "history", "dead_letter"]
    assert "create index job_lane on job (queue, priority, run_at, (id + 0));" in text


def test_each_public_name_has_a_docstring() -> None:
    """An attribute may also have a line under `Attributes:` in the docstring of its class."""
    assert python.undocumented() == []


@pytest.mark.parametrize("path", [path for path in python.public() if path != "supervisor.django"])
def test_the_page_has_each_name_of_a_module_as_it_is_imported(path: str) -> None:
    """The page is made from the source. This finds what only exists at run time. Django's names need a project."""
    module, text = importlib.import_module(path), page("reference/api.md")
    own = [name for name, one in vars(module).items() if getattr(one, "__module__", None) == path and name[0] != "_"]
    for name in getattr(module, "__all__", own):
        one = getattr(module, name)
        assert inspect.ismodule(one) or f"[`{name}`](#" in text
        if inspect.isclass(one) and name != "Settings" and path != "supervisor.celery":  # only Celery calls those
            entry = re.search(rf"^### class `(\w+\.)?{name}`\n.*?(?=^###? )", text, re.MULTILINE | re.DOTALL)
            assert entry
            members = [member for member in vars(one) if not member.startswith(("_", "model_"))]
            assert [member for member in members if not re.search(rf"[`.]{member}[`(]", entry[0])] == [], name


def test_no_two_headings_of_a_generated_page_have_one_anchor() -> None:
    assert [one for name in PAGES for one in anchors(page(name)) if re.search(r"-\d+$", one)] == []


def test_the_page_has_each_option_that_the_help_prints(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "400")
    sections = {anchor(text.partition("\n")[0]): text for text in re.split(r"(?m)^#+ ", page("reference/cli.md"))}
    for words in commands.commands():
        assert run([*words.split()[1:], "--help"], "supervisor") == 0
        printed = set(re.findall(r"(?m)^\W{1,8}(--[a-z-]+)", capsys.readouterr().out))
        assert "--help" in printed
        text = sections.get(anchor(words), "") + sections["options-of-every-command"]
        assert printed - set(re.findall(r"`(--[a-z-]+)", text)) == set(), words


def test_an_option_of_many_commands_is_described_once() -> None:
    rows = re.findall(r"(?m)^\| `--.*", page("reference/cli.md"))
    assert {row for row in rows if rows.count(row) > 3} == set()
    assert sum(row.startswith("| `--older-than ") for row in rows) == 1


def test_the_page_of_sql_agrees_with_a_migrated_database(db: Database) -> None:
    for name in (name for names in sql.FUNCTIONS.values() for name in names):
        parameters = [one.split()[:2] for one in sql.declaration(name)[1]]
        call = f"supervisor.{name}({', '.join(kind for _, kind in parameters)})"
        [(names,)] = db.rows("select proargnames[1:pronargs] from pg_proc where oid = %s::regprocedure", [call])
        assert (names or []) == [one for one, _ in parameters]
    for (_, name, _), columns in sql.RELATIONS.items():
        stored = db.rows(
            "select attname::text, replace(format_type(atttypid, null), 'timestamp with time zone', 'timestamptz')"
            " from pg_attribute where attrelid = %s::regclass and attnum > 0 and not attisdropped",
            [f"supervisor.{name}"],
        )
        assert {one: kind for names, kind, _ in columns for one in names.split(", ")} == dict(stored)


def test_each_function_that_a_page_calls_is_on_the_page_of_sql() -> None:
    text = "".join(path.read_text(encoding="utf-8") for path in [README, *all_pages()])
    called = set(re.findall(r"\bsupervisor\.(\w+)\(", text)) - set(python.public()["supervisor"])
    assert called - {name for names in sql.FUNCTIONS.values() for name in names} == set()


def test_plain_text_is_not_taken_for_markup() -> None:
    text = "Give *key* as <host>, a*b*c or [x], not `<a>*`.\nSee docs/order.md#keys."
    assert (
        markdown.inline(text)
        == r"Give `key` as &lt;host>, a\*b\*c or \[x\], not `<a>*`. See [order.md](../order.md#keys)."
    )


def test_a_bold_lead_in_stays_bold() -> None:
    assert markdown.inline("**In a step.** Pass **more or *name*.") == r"**In a step.** Pass \*\*more or `name`."
