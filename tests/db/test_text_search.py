"""A search finds the exact text, and the same text in another case, under every locale and encoding."""

from collections.abc import Iterator

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from supervisor import enqueue, list_jobs
from supervisor.core.db.schema.migrate import migrate
from tests.support.database import ROLE, Database
from tests.support.servers import Server

pytestmark = pytest.mark.slow

LETTERS = st.sampled_from('aIiİıSsßẞΣσςÖöИиǅK\u0307"\\%_[]{}1 \n')
TEXTS = st.text(LETTERS | st.characters(codec="utf-8", min_codepoint=1), min_size=1, max_size=8)


@pytest.fixture
def local(server: Server, request: pytest.FixtureRequest) -> Iterator[Database]:
    encoding, locale = request.param
    db = Database(server, "t_text_search")
    server.execute(f"create database {db.name} owner {ROLE} template template0 encoding '{encoding}' locale '{locale}'")
    migrate(db.conninfo)
    yield db
    db.drop()


def finds(db: Database, stored: str, searched: list[str]) -> list[bool]:
    """For each searched text, whether it finds a payload with *stored*. The same must hold for an error."""
    with db.connect(autocommit=False) as conn:
        conn.execute("set client_encoding = 'UTF8'")
        job = enqueue(conn, "k", {"x": stored}).id
        conn.execute("update supervisor.job set last_error = %s where id = %s", [stored, job])
        found = [bool(list_jobs(conn, payload_contains=text)) for text in searched]
        assert [bool(list_jobs(conn, error_contains=text)) for text in searched] == found
        conn.rollback()
    return found


@pytest.mark.parametrize("local", [("UTF8", "C"), ("UTF8", "C.UTF-8"), ("SQL_ASCII", "C")], indirect=True, ids=str)
def test_a_text_is_found_in_any_case(local: Database) -> None:
    @settings(max_examples=25, deadline=None, database=None)
    @given(TEXTS, TEXTS, TEXTS)
    @example("a", "Özdemir İpek ΟΔΟΣ Иван Straße", "α")
    @example("a", "[1]", "b")
    @example("a", '{"to": "Ö"}', "b")
    def law(before: str, text: str, after: str) -> None:
        mixed = {"İ", "\u0307"} <= set(text)  # in lower case, the two ways to write this dot cannot be told apart
        others = [text.upper()] if mixed else [text.upper(), text.lower(), text.casefold()]
        assert all(finds(local, before + text + after, [text, *others]))

    law()
    assert finds(local, "İpek Özdemir", ["ipek", "Ozdemir", "Üzdemir", "%"]) == [True, False, False, False]


@pytest.mark.parametrize("local", [("LATIN1", "C")], indirect=True, ids=str)
def test_letters_that_the_database_lacks_do_no_harm(local: Database) -> None:
    assert finds(local, "Kai Öß", ["KAI ÖSS", "kai öß", "kai oss"]) == [True, True, False]
