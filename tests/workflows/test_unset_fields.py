"""A pydantic model arrives with the fields set that it was sent with, and its stored JSON has all of them."""

import copy
import json
import pickle
from random import Random
from typing import Any

import pytest
from cryptography.fernet import Fernet
from pydantic import BaseModel, Field, create_model

from supervisor import (
    Batch,
    Cron,
    Ended,
    NewJob,
    Reject,
    SyncJob,
    correct_job,
    enqueue,
    get_job,
    handler,
    remove_signal,
    result_of,
    send,
    send_or_start,
    signal,
    signal_many,
    workflow,
)
from supervisor.core.db.queries.encryption_keys import reencrypt_store
from supervisor.core.model import unset_fields
from supervisor.core.model.payload import MAX_HEADERS_BYTES
from supervisor.core.model.steps import UNSET_HEADER
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidJob
from supervisor.schedules import add_schedule
from supervisor.testing import assert_enqueued, drain, run
from supervisor.workflows.journal.arguments import digest_of_data
from tests.support.encryption_keys import encrypt
from tests.support.registry import own_registry  # noqa: F401


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    tags: list[str] = Field(default_factory=list)


NAME = {"name": "new"}
WHOLE = {"name": "new", "email": None, "tags": []}


def given(model):
    return model.model_dump(exclude_unset=True)


@pytest.fixture
def seen():
    return []


@pytest.fixture
def update(seen):
    @handler("update")
    def update(job: SyncJob, account: int, changes: Patch) -> None:
        assert UNSET_HEADER not in job.headers
        seen.append(given(changes))

    return update


@pytest.fixture(params=["plain", "encrypted"])
def conn(request, db, monkeypatch):
    if request.param == "encrypted":
        encrypt(monkeypatch)
    return db.connect()


def test_each_way_of_enqueueing_keeps_the_unset_fields(conn, update, seen):
    @handler("update.many", batch=10)
    def update_many(patches: Batch[Patch]) -> None:
        seen.extend(map(given, patches))

    job = update.enqueue(conn, 1, Patch(**NAME))
    update.enqueue_many(conn, [{"account": 2, "changes": NAME}, {"account": 3, "changes": Patch(**WHOLE)}])
    update_many.enqueue(conn, Patch(**NAME))
    [(payload, headers)] = conn.execute(
        "select payload::text, headers::text from supervisor.job where id = %s", [job.id]
    )
    drain(conn)
    run(update, 4, Patch(**NAME))

    assert json.loads(encryption.unseal(payload)) == {"account": 1, "changes": WHOLE}
    assert ("email" in headers) == (encryption.keyring() is None)
    assert seen == [NAME, NAME, WHOLE, NAME, NAME]


def test_an_application_reads_only_its_own_headers(conn, update):
    job = update.at(headers={"tenant": "a"}).enqueue(conn, 7, Patch(name="new"))
    [enqueued] = assert_enqueued(conn, update)
    assert enqueued.headers == get_job(conn, job).headers == {"tenant": "a"}


def test_steps_children_and_compensations_keep_the_unset_fields(conn, seen):
    @handler("child")
    def child(changes: Patch) -> list[Patch]:
        return (Patch(), changes)

    @handler("plain")
    def plain() -> int:
        return 1

    def read(*_: object) -> Patch:
        return Patch(**NAME)

    def undo(result: Patch, changes: Patch) -> None:
        seen.append(("undo", given(result), given(changes)))

    def undo_child(result: list[Patch]) -> None:
        seen.append(("undo child", *map(given, result)))

    @workflow("flow", compensate={"read": undo, "all": undo_child})
    def flow(job: SyncJob, changes: Patch) -> None:
        values = [job.step("read", read, changes), job.step_transaction("write", read)]
        values += job.gather("all", [child.new_job(changes)])[0]
        job.gather("other", [plain.new_job()])
        job.sleep("pause", 60)
        seen.append([*map(given, values)])
        raise Reject("no")

    flow.enqueue(conn, Patch(**NAME))
    drain(conn, ahead=120)

    assert seen == [[NAME, NAME, {}, NAME], ("undo child", {}, NAME), ("undo", NAME, NAME)]


def test_signals_and_messages_keep_the_unset_fields_in_each_replay(conn, seen):
    class Envelope(BaseModel):
        changes: Patch

    @workflow("flow", unique_key="flow")
    def flow(job: SyncJob) -> None:
        values = [job.wait_for("early", type=Patch), job.wait_for_first(["late"], type=Envelope).value.changes]
        values += [job.wait_for(name, type=Patch) for name in ("removed", "replaced")]
        values += [job.receive("topic", type=Patch) for _ in range(3)]
        seen.append([*map(given, values)])
        job.sleep("pause", 60)

    signal_many(conn, {"early": Patch(**NAME), "replaced": Patch(**NAME)})
    remove_signal(conn, "replaced")
    signal(conn, "replaced", WHOLE)
    job = send_or_start(conn, flow.new_job(), "topic", Patch(**NAME))
    drain(conn)
    signal(conn, "late", {"changes": Patch(**NAME)})
    drain(conn)
    signal(conn, "removed", Patch(**NAME))
    remove_signal(conn, "removed")
    signal(conn, "removed", WHOLE)
    for value in (Patch(**WHOLE), Patch()):
        send(conn, job, "topic", value)
    [(text, note)] = conn.execute("select value::text, unset::text from supervisor.signal where name = 'early'")
    drain(conn, ahead=120)

    assert encryption.unseal(text) == '{"name":"new","email":null,"tags":[]}'
    assert ("email" in note) == (encryption.keyring() is None)
    assert seen == [[NAME, NAME, NAME, WHOLE, NAME, WHOLE, {}]] * 2


def test_a_result_keeps_the_unset_fields(conn):
    @handler("typed", result_for=60)
    def typed() -> Patch:
        return Patch(**NAME)

    @handler("untyped", result_for=60)
    def untyped():
        return Patch(**NAME)

    jobs = [typed.enqueue(conn), untyped.enqueue(conn)]
    drain(conn)

    assert [given(result_of(conn, job, type=Patch, timeout=0)) for job in jobs] == [NAME, NAME]
    assert result_of(conn, jobs[0], timeout=0) == WHOLE


def test_an_edit_changes_only_the_fields_of_the_arguments_that_it_names(conn, update, seen):
    for edit in ({"account": 2}, {"changes": WHOLE}, {"changes": Patch(email="a")}, {"changes": {"tags": ["b"]}}):
        correct_job(conn, update.enqueue(conn, 1, Patch(**NAME)), edit)
    drain(conn)

    assert seen == [NAME, WHOLE, {"email": "a"}, {"tags": ["b"]}]


def test_an_edit_of_a_batch_job_changes_only_the_fields_that_it_names(conn, seen):
    class Item(BaseModel):
        account: int = Field(0, alias="Account")
        first: Patch = Patch()
        second: Patch = Patch()

    @handler("update.many", batch=10)
    def update_many(items: Batch[Item]) -> None:
        seen.extend(map(given, items))

    edits = [{"Account": 2}, {"first": WHOLE}, {"second": Patch(email="a")}]
    for edit in edits:
        correct_job(conn, update_many.enqueue(conn, Item(first=Patch(**NAME))), edit)
    if encryption.keyring() is None:
        job = update_many.enqueue(conn, Item(first=Patch(**NAME)))
        conn.execute("""select supervisor.correct_job(%s, '{"Account": 2}')""", [job.id])
    drain(conn)

    assert seen[:3] == [{"account": 2, "first": NAME}, {"first": WHOLE}, {"first": NAME, "second": {"email": "a"}}]
    assert seen[3:] == seen[: encryption.keyring() is None]


def test_the_note_does_not_count_towards_the_limit_of_the_headers(conn, seen):
    wide = create_model("Wide", **{f"f{number}": (int, 0) for number in range(16)})
    random = Random(0)
    patches = [wide(**dict.fromkeys(random.sample([*wide.model_fields], 8), 1)) for _ in range(100)]

    @handler("update.all")
    def update_all(changes: list[wide]) -> None:
        seen.extend(map(given, changes))

    update_all.at(headers={"filler": "x" * (MAX_HEADERS_BYTES - 20)}).enqueue(conn, patches)
    drain(conn)

    assert seen == [*map(given, patches)]
    with pytest.raises(InvalidJob, match="headers"):
        update_all.at(headers={"filler": "x" * MAX_HEADERS_BYTES}).enqueue(conn, patches)


def test_a_stored_payload_is_parsed_only_once(conn, monkeypatch, update):
    update.enqueue(conn, 1, Patch(name="a, b: é"))
    [(payload, headers)] = conn.execute("select payload::text, headers::text from supervisor.job")
    monkeypatch.delattr(unset_fields, "_parsed")

    assert given(update.bind(payload, headers=headers)["changes"]) == {"name": "a, b: é"}


def test_a_replaced_or_restarted_job_has_the_fields_of_its_new_arguments(conn, update, seen):
    @workflow("rounds")
    def rounds(job: SyncJob, changes: Patch, left: int) -> None:
        seen.append(given(changes))
        if left:
            job.restart(changes=Patch(**(WHOLE if left == 2 else NAME)), left=left - 1)

    for changes in (NAME, WHOLE):
        update.at(unique_key="7", on_conflict="replace").enqueue(conn, 1, Patch(**changes))
    drain(conn)
    rounds.enqueue(conn, Patch(**NAME), 2)
    drain(conn)

    assert seen == [WHOLE, NAME, WHOLE, NAME]


def test_a_stopped_run_hands_on_the_unset_fields_of_an_argument_that_it_omits(update):
    stored = update.new_job(1, Patch(**NAME)).sealed()
    arguments = update.signature.with_arguments(stored.payload_json, stored.headers_json, {"account": 2})
    assert given(arguments["changes"]) == NAME


def test_a_note_applies_to_no_other_value_and_no_other_job(db, update, seen):
    @handler("clean")
    def clean(ended: Ended) -> None: ...

    @handler("fail", when_dead=clean)
    def fail(changes: Patch) -> None:
        raise Reject("no")

    conn = db.connect()
    job = update.enqueue(conn, 1, Patch(**NAME))
    [(headers,)] = conn.execute("select headers from supervisor.job")
    conn.execute(
        """update supervisor.job set payload = jsonb_set(payload, '{changes,email}', '"a"') where id = %s""", [job.id]
    )
    enqueue(conn, "update", {"account": 1, "changes": WHOLE}, headers=headers)
    fail.enqueue(conn, Patch())
    drain(conn)

    assert seen == [WHOLE | {"email": "a"}, WHOLE]
    assert not conn.execute(
        "select from supervisor.jobs where kind = 'clean' and headers ? %s", [UNSET_HEADER]
    ).fetchall()


def test_the_notes_survive_a_key_rotation(db, monkeypatch, update, seen):
    @workflow("flow")
    def flow(job: SyncJob) -> None:
        seen.extend(map(given, [job.wait_for("changes", type=Patch), job.receive("changes", type=Patch)]))

    encrypt(monkeypatch)
    old, new = (Fernet.generate_key().decode() for _ in range(2))
    conn = db.connect()
    encryption.use(old)
    update.enqueue(conn, 1, Patch(**NAME))
    signal(conn, "changes", Patch(**NAME))
    send(conn, flow.enqueue(conn), "changes", Patch(**NAME))
    ring = encryption.Keyring(f"{new},{old}")
    stores = ("jobs", "signals", "messages")
    assert [reencrypt_store(conn, "supervisor", store, ring, ring.ids[1:]) for store in stores] == [2, 1, 1]
    encryption.use(new)
    drain(conn)

    assert seen == [NAME] * 3


def test_a_schedule_keeps_the_unset_fields_and_refuses_wrong_arguments(db, update):
    @handler("nightly", cron=Cron("0 3 * * *", payload={"changes": Patch(**NAME)}))
    def nightly(changes: Patch) -> None: ...

    conn = db.connect()
    add_schedule(conn, "daily", update, {"account": 1, "changes": Patch(**NAME)}, cron="0 3 * * *")
    [added] = conn.execute("select payload::text, options::text from supervisor.schedule")
    for owner, (payload, options) in (
        (update, added),
        (nightly, (nightly.entries[0].payload, nightly.entries[0].options)),
    ):
        assert given(owner.bind(payload, headers=json.dumps(json.loads(options)["headers"]))["changes"]) == NAME
    with pytest.raises(InvalidJob, match="account"):
        add_schedule(conn, "wrong", "update", {"changes": {}}, cron="0 3 * * *")


def test_a_digest_counts_every_field_of_a_decoded_model_and_of_its_copies(update):
    def digests(job: NewJob, headers: str) -> list[Any]:
        model = update.bind(job.payload_json, headers=headers)["changes"]
        forms = (model, model.model_copy(update={"email": "a"}), copy.deepcopy(model))
        assert type(pickle.loads(pickle.dumps(model)).model_fields_set) is set
        return [digest_of_data(7, (form,), None) for form in forms]

    job = update.new_job(1, Patch(**NAME))
    assert digests(job, job.sealed().headers_json) == digests(job, "{}")
    assert UNSET_HEADER not in job.headers_json
