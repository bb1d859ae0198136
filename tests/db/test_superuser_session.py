"""A superuser has the privilege for every setting, including those that no session can change."""

import psycopg


def test_the_pooled_session_of_a_superuser_is_restored(db):
    with psycopg.connect(db.server.superuser_conninfo(db.name), autocommit=True) as conn:
        before = conn.execute("show work_mem").fetchone()
        conn.execute("set work_mem = '7MB'")

        conn.execute("select supervisor.restore_session('{}', '{}', false)")

        assert conn.execute("show work_mem").fetchone() == before
