"""The README's transaction stores a user and a job, or neither."""

import psycopg
import pytest

from supervisor import handler
from tests.support.pages import examples


@handler("readme.welcome")
async def send_welcome(user_id: int) -> None: ...


def test_the_job_exists_only_if_the_user_does(db):
    [example] = examples("README.md", __file__)
    db.execute("create table users (id serial, email text unique deferrable initially deferred)")
    names = {"conn": db.connect(), "email": "ada@example.com", "send_welcome": send_welcome}

    exec(example.code, names)
    with pytest.raises(psycopg.errors.UniqueViolation):  # at the commit, after the enqueue
        exec(example.code, names)

    assert (
        db.rows("select (payload ->> 'user_id')::int from supervisor.job") == db.rows("select id from users") == [(1,)]
    )
