"""Commands name the real cause of a mistake, and ask only for what they use."""

# ruff: noqa: F811 - the imported fixture

import pytest

from supervisor.core.runtime import encryption, exit_codes
from tests.support.cli import cli  # noqa: F401

KEYS = ["A" * 43 + "=", "B" * 42 + "A="]


def test_limits_set_names_the_right_option(db, cli):
    db.execute("select supervisor.enqueue('k', concurrency_key => 'shop', concurrency_limit => 1)")
    db.execute("select supervisor.enqueue('k', rate_key => 'api', rate_limit => 1, rate_period => '1 s')")

    assert "use --concurrency" in cli("limits", "set", "shop", "--rate", "5/s").err
    assert "use --rate" in cli("limits", "set", "api", "--concurrency", "5").err
    cli("limits", "set", "shop", "--concurrency", "0").refused(exit_codes.USAGE, "supervisor: --concurrency must")


def test_discard_says_that_a_job_does_not_exist(cli):
    assert "it never existed" in cli("jobs", "discard", "99").err


def test_a_status_that_times_out_advises_its_own_flag(db, cli):
    db.grant_roles(db.schema)
    with (conn := db.connect()).transaction():
        conn.execute("lock table supervisor.job")
        cli("status", SUPERVISOR_STATEMENT_TIMEOUT_S="1").refused(exit_codes.FAILED, "use --cached")


def test_inbox_replay_needs_no_broker_and_reports_its_progress(db, cli):
    db.execute("""insert into supervisor.inbox_parked (consumer, topic, event_id, reason, body)
                  select 'shop', 'paid', n, 'no kind', '{}' from generate_series(1, 1000) n""")

    ran = cli("inbox", "replay", "--all", "--dry-run", SUPERVISOR_CONSUME="paid=k", SUPERVISOR_CONSUMER="shop")

    assert ran.code == 0, ran.err
    assert "1,000 events checked so far" in ran.err


@pytest.mark.parametrize("separator", ["\n", ",\r\n", "\n  \n"])
def test_a_file_of_keys_may_have_several_lines(db, cli, tmp_path, separator):
    (file := tmp_path / "keys").write_text(separator.join([*KEYS, ""]))
    ids = encryption.Keyring(",".join(KEYS)).ids

    ran = cli("enqueue", "k", '{"n": 1}', SUPERVISOR_PAYLOAD_KEYS_FILE=str(file))

    assert ran.code == 0, ran.err
    assert db.value("select payload ->> 'key_id' from supervisor.job") == ids[0]
    assert encryption.Keyring(file.read_text()).ids == ids
