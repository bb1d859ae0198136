"""`supervisor enqueue` fails if a job of another kind has the unique key, unless it is told to skip."""

import pytest

from supervisor import enqueue
from tests.support.cli import Cli


@pytest.mark.parametrize("has_lines", [False, True])
def test_the_key_of_another_kind_is_an_error(db, tmp_path, has_lines):
    enqueue(db.connect(), "invoice", unique_key="order:2")
    (lines := tmp_path / "orders.jsonl").write_text('{"order": 1}\n{"order": 2}\n')
    payloads = ["--lines", str(lines)] if has_lines else ['{"order": 2}']
    command = ["enqueue", "parcel", *payloads, "--unique-key", "order:{order}"]

    cli = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)

    failed = cli(*command)

    assert failed.code == 1
    assert "of the kind 'invoice'" in failed.err
    assert ("line 2: " in failed.err) == has_lines
    assert db.rows("select kind from supervisor.job") == [("invoice",)]
    assert cli(*command, "--on-conflict", "skip").code == 0
    assert db.value("select count(*) from supervisor.job") == 1 + has_lines
