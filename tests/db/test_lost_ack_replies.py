"""After a lost answer a worker asks which of its results were surely not stored."""

from supervisor.core.db.queries.sessions import find_unstored_runs
from tests.support.database import Database
from tests.support.gates import gated


async def test_a_result_whose_job_is_still_there_was_not_stored(db: Database) -> None:
    there = gated(db.connect(), order="o")
    async with await db.aconnect() as conn:
        found = await find_unstored_runs(conn, db.schema, [(there, 3, True), (there, 4, False), (there + 1, 1, True)])
    assert found == {(there, 3)}
