"""The remedy for a quarantined kind depends on whether its handler has been isolated since."""

from psycopg.types.json import Jsonb

from supervisor.tools.doctor import Level


def test_ending_a_quarantine_is_advised_only_for_a_kind_that_is_isolated(db, patient):
    db.execute(
        "insert into supervisor.parent (id, name, host, pid, version, state, expires_at, detail)"
        " values (1, 'n', 'h', 1, '0', 'ready', now() + interval '1 hour', %s)",
        [Jsonb({"quarantined": {"render": "crash", "resize": "crash"}, "quarantined_isolated": ["resize"]})],
    )

    assert "declare it as isolated" in patient.finds("isolation", Level.NOTE, "kind render").remedy
    assert "end-quarantine resize" in patient.finds("isolation", Level.NOTE, "kind resize").remedy
