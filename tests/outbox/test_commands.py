"""The commands of the outbox, and what health says of it."""

import json

from supervisor import NewEvent, publish_many
from tests.outbox.commands import answer, command, park
from tests.support.database import Database


def test_parked_events_are_listed_replayed_and_dropped(db: Database) -> None:
    db.execute("alter table supervisor.outbox alter id restart with 3000000000")  # above 2^31
    ids = park(db, 5)
    assert ids == list(range(3_000_000_000, 3_000_000_005))
    listed = answer(db, "outbox", "list")
    assert [event["id"] for event in listed["events"]] == ids
    assert listed["events"][0]["last_error"] == "no [bold]stream"
    assert "no [bold]stream" in command(db, "outbox", "list")[1]

    assert answer(db, "outbox", "drop", str(ids[0]))["dropped"] == 1
    code, _, err = command(db, "outbox", "replay", str(ids[0]), str(ids[1]))
    assert (code, err) == (1, f"supervisor: not parked: {ids[0]}\n")
    assert answer(db, "outbox", "replay", "--all", "--topic", "a", "--yes")["put_back"] == 1
    assert answer(db, "outbox", "replay", "--all", "--yes")["put_back"] == 2
    assert [row[0] for row in db.rows("select id from supervisor.outbox order by id")] == ids[1:]
    assert db.value("select max(attempts) from supervisor.outbox") == 0
    pending = answer(db, "outbox", "list", "--pending", "--limit", "2")["events"]
    assert [event["id"] for event in pending] == ids[1:3]
    assert answer(db, "outbox", "list", "--sent")["events"] == []


def test_commands_that_name_nothing_or_too_much_are_refused(db: Database) -> None:
    for words in (["replay"], ["drop", "1", "--all"], ["replay", "1", "--topic", "a"], ["list", "--sent", "--pending"]):
        assert command(db, "outbox", *words)[0] == 2, words


def test_status_and_doctor_say_what_is_wrong(db: Database) -> None:
    park(db, 2)
    publish_many(db.connect(), [NewEvent("a", {"n": 1})])
    state = answer(db, "outbox", "status")
    assert (state["pending"], state["parked"], state["unled"], state["relays"]) == (1, 2, 64, [])
    assert "64 of the outbox's 64 partitions have no relay" in command(db, "outbox", "status")[1]
    code, out, _ = command(db, "doctor", "--json")
    found = [finding for finding in json.loads(out)["findings"] if finding["check"] == "outbox"]
    assert code != 0
    assert {finding["level"] for finding in found} == {"problem"}
    assert "no relay runs" in found[0]["what"]
    assert "2 events were rejected by the broker and parked" in found[1]["what"]
