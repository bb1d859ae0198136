"""Tasks keep their meaning on a real service. The tests share it."""

import json

import psycopg
import pytest
from celery import chord, group
from celery.exceptions import ChordError, TaskRevokedError, TimeLimitExceeded, WorkerLostError
from kombu import serialization

from supervisor import correct_job, delete_jobs, enqueue, retry_jobs
from supervisor.celery.message import TaskMessage
from supervisor.errors import InvalidJob
from tests.celery import shop
from tests.celery.helpers import APP, PATIENCE_S, command, job_of, noted
from tests.conftest import SERVICES, VERSION
from tests.support.database import Database
from tests.support.service import Service
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def running(servers):
    db = Database.create(servers.get(VERSION))
    with Service(db, celery=APP, processes=2, retry_base_s=0.05, keep_payload=True) as service:
        service.wait_ready(PATIENCE_S)
        yield service
    db.drop()


@pytest.fixture
def db(running, request):
    request.node.stash[SERVICES] = [running]
    return running.db


def get(result):
    return result.get(timeout=PATIENCE_S)


def after_retry(db, dead, result, status="dead"):
    retry_jobs(db.connect(), [job_of(db, dead, status)[0]])
    wait_until(lambda: shop.app.AsyncResult(result.id).successful(), PATIENCE_S)
    return get(shop.app.AsyncResult(result.id))


def napping(seconds=600):
    result = shop.nap.delay(seconds)
    wait_until(lambda: result.state != "PENDING", PATIENCE_S)
    return result


def test_a_task_has_its_request_its_base_and_the_main_thread():
    result = shop.where.apply_async(headers={"tenant": 7})
    assert get(result) == ["wrapped", "MainThread", result.id, 7]
    result.forget()
    assert result.state == "PENDING"


def test_a_ping_names_the_supervisor():
    pongs = wait_until(shop.app.control.inspect(timeout=0.01).ping, PATIENCE_S)
    assert list(pongs.values()) == [{"ok": "pong"}]
    assert shop.app.control.ping(["celery@elsewhere"], timeout=0.01) == []


def test_a_job_can_be_added_by_the_name_of_a_task(db):
    job = enqueue(db.connect(), "add", {"args": [1, 2]})
    assert get(shop.app.AsyncResult(f"job-{job.id}")) == 3


def test_retries_are_the_attempts_of_one_job(db):
    for result in (shop.flaky.delay("twice", 2), shop.count_down.delay(2)):
        assert get(result) == 2
        assert job_of(db, result, "done")[1] == 3
    assert get(shop.count_down.delay(2, queue="slow")) == 2
    assert db.value("select count(*) from supervisor.jobs where queue = 'slow'") == 1


def test_a_task_that_has_failed_for_good_is_dead_and_its_retry_completes_the_chord(db):
    result = chord([shop.add.s(5, 5), shop.flaky.s("for good", 4)])(shop.total.s().on_error(shop.record.si("errback")))
    with pytest.raises(KeyError, match="for good"):
        get(result)
    wait_until(lambda: noted(db, "errback"), PATIENCE_S)
    wait_until(result.ready, PATIENCE_S)  # Celery calls the errback before it stores the state
    assert isinstance(result.result, ChordError)
    failed = result.parent.results[1]
    _, attempts, error = job_of(db, failed, "dead")
    assert (attempts, error.splitlines()[0]) == (3, "KeyError: 'for good'")
    assert after_retry(db, failed, result) == 11
    assert noted(db, "errback") == 1


def test_an_expected_error_is_a_failure_but_no_dead_job(db, running):
    expected = shop.order.apply_async([True], link_error=shop.record.si("expected errback"))
    body = chord([shop.order.s(True), shop.add.s(1, 1)])(shop.total.s())
    with pytest.raises(KeyError, match="sold out"):
        get(expected)
    wait_until(lambda: body.state == "FAILURE" and noted(db, "expected errback"), PATIENCE_S)
    job_of(db, expected, "done")
    job_of(db, shop.order.delay(False), "dead")
    assert db.value("select count(*) from supervisor.jobs where kind = 'order' and status = 'dead'") == 1
    assert not [one for one in running.log if one["level"] == "error" and expected.id in str(one)]


def test_large_arguments_survive_a_retry():
    size = 15 * 2**20
    assert get(shop.measure.delay({"text": "x" * size, "id": 1})) == size


def test_an_errback_does_not_stand_for_a_link_of_the_same_task(db):
    result = shop.flaky.apply_async(("linked", 5), link=shop.record.si("good"), link_error=shop.record.si("bad"))
    after_retry(db, result, result)
    wait_until(lambda: noted(db, "good") == noted(db, "bad") == 1, PATIENCE_S)


def test_the_canvas_runs_without_polling(db):
    add = shop.add
    assert (
        get((add.s(1, 1) | group(add.s(n) | add.s(1) for n in range(4)) | shop.echo.s())()) == "(([3, 4, 5, 6],), {})"
    )
    assert get((shop.spread.s(4) | shop.total.s())()) == 6
    assert get(add.chunks([(1, 1), (2, 2), (3, 3)], 2)()) == [[2, 4], [6]]
    assert db.value("select count(*) from supervisor.jobs where kind = 'celery.chord_unlock'") == 0


def test_a_soft_limit_interrupts_and_a_hard_one_kills(db):
    assert get(shop.nap.apply_async(soft_time_limit=1)) == "woken"
    result = shop.nap.apply_async(time_limit=0.3)
    with pytest.raises(TimeLimitExceeded):
        get(result)
    assert job_of(db, result, "dead")[1] == 1


def test_after_a_crash_only_a_task_with_acks_late_runs_again(db):
    assert get(shop.crash_late.delay("late")) == 1
    result = shop.crash.delay("early")
    with pytest.raises(WorkerLostError):
        get(result)
    assert noted(db, "early") == 1
    assert after_retry(db, result, result) == 1


def test_successors_of_a_task_that_runs_twice_are_sent_once(db):
    first = shop.crash_afterwards.s()
    chained = (first.clone().set(link=[shop.record.si("once")]) | shop.record.si("once"))()
    body = chord([first.clone(), shop.add.s(1, 1)])(shop.record.si("once"))
    for twice in (chained.parent, body.parent.results[0]):
        job_of(db, twice, "done")
        assert noted(db, twice.id) == 2
    get(body)
    assert db.value("select count(*) from supervisor.jobs where payload -> 'args' ->> 0 = 'once'") == 3


def test_revoked_and_expired_tasks_are_cancelled(db):
    later, killed, expired = shop.add.apply_async((1, 1), countdown=600), napping(), shop.nap.apply_async(expires=-1)
    assert (killed.state, killed.info) == ("NAPPING", {"for": 600})
    unsent = shop.add.s(1)
    unsent.freeze().revoke()
    shop.add.apply_async((1, 1), link=unsent)
    later.revoke()
    killed.revoke(terminate=True)
    for result, how in (
        (later, "False False"),
        (unsent.freeze(), "False False"),
        (killed, "False True"),
        (expired, "True False"),
    ):
        with pytest.raises(TaskRevokedError):
            get(result)
        job_of(db, result, "cancelled")
        db.wait_for("select count(*) from effects where note = %s", 1, PATIENCE_S, [f"revoked {result.id} {how}"])
    assert after_retry(db, unsent.freeze(), unsent.freeze(), "cancelled") == 3


def test_a_task_whose_body_workers_cannot_read_gets_its_final_state(db):
    result = shop.add.apply_async((1, 1), serializer="yaml", countdown=600)
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_of(db, result, "queued")[0]])
    with pytest.raises(TaskRevokedError):
        get(result)


def test_tasks_are_revoked_by_their_stamps():
    shop.app.control.revoke_by_stamped_headers({"order": [7, 8]})
    kept, revoked = (shop.add.s(1, 1).stamp(order=number).delay() for number in (6, 7))
    assert get(kept) == 2
    with pytest.raises(TaskRevokedError):
        get(revoked)


def test_a_revoke_lets_a_running_task_finish():
    result = napping(0.5)
    result.revoke()
    assert get(result) == "rested"


def test_a_rejected_task_comes_again_and_an_ignored_one_is_done(db):
    result = shop.refuse.delay("refused")
    job_of(db, result, "done")
    assert (noted(db, "refused"), result.state) == (2, "PENDING")


def test_a_dry_run_leaves_no_state_and_no_task(db):
    result = shop.mended.delay()
    said = command(db, "jobs", "retry", str(job_of(db, result, "dead")[0]), "--rehearse", "1", "--json", MENDED="yes")
    assert '"done"' in said.stdout, said
    assert result.state == "FAILURE"
    assert db.value("select count(*) from supervisor.jobs where payload -> 'args' ->> 0 = 'after mended'") == 1


def test_a_replacement_and_a_new_member_survive_the_rollback_of_their_task(db):
    add, total = shop.add, shop.total
    for other, value in (
        (add.s(1, 1), 2),
        (add.s(1, 1) | add.s(1), 3),
        (group(add.s(1, 1), add.s(1, 1) | add.s(1)), [2, 3]),
        (chord([add.s(1, 1), add.s(1, 2)], total.s()) | add.s(1), 6),
    ):
        assert get(shop.hand_on.delay(other)) == value
    assert get(chord([shop.hand_on.s(add.s(1, 2), to_chord=True), add.s(1, 1)])(total.s())) == 5
    assert db.value("select count(*) from supervisor.jobs where payload -> 'args' ->> 0 = 'rolled back'") == 0


def test_an_id_can_be_revoked_before_it_is_sent(db):
    shop.app.control.revoke("early id")
    job_of(db, shop.record.apply_async(["revoked early"], task_id="early id"), "cancelled")
    assert noted(db, "revoked early") == 0


def test_a_process_has_the_index_of_a_pool():
    assert get(shop.index.delay()) in (0, 1)


def test_a_wait_for_an_unknown_task_is_named():
    result = shop.app.send_task("misspelt", queue="nowhere")
    with pytest.warns(RuntimeWarning, match="has the task misspelt"), pytest.raises(result.TimeoutError):
        result.get(timeout=1)


def test_deleting_its_job_erases_the_result_of_a_task(db):
    erased, kept = shop.add.delay(1, 2), shop.add.delay(3, 4)
    for result in (erased, kept):
        job_of(db, result, "done")
    assert delete_jobs(db.connect(), key=f"celery:{erased.id}").deleted == 1
    assert (erased.state, kept.state) == ("PENDING", "SUCCESS")


@pytest.mark.parametrize("serializer", ["json", "yaml"])
@pytest.mark.parametrize("odd", [{"zz": 1e300, "a": 2**60}, "\0"])
def test_an_edit_changes_only_its_arguments_of_an_exact_message(db, serializer, odd):
    content_type, encoding, body = serialization.dumps([[odd, 2**60], {"zz": odd, "to": "an"}, {}], serializer)
    sent = TaskMessage({"id": "1"}, {}, body, content_type, encoding).payload()
    stored = db.value("select %s::jsonb", [json.dumps(sent)])
    before = TaskMessage({}, {}, body, content_type, encoding).decoded(None)
    assert repr(TaskMessage.of_job(1, "k", **stored).decoded(None)) == repr(before)
    stored["args"][1], stored["kwargs"]["to"] = 2**60 + 1, "ann"
    before[0][1], before[1]["to"] = 2**60 + 1, "ann"
    assert repr(TaskMessage.of_job(1, "k", **stored).decoded(None)) == repr(before)


def test_a_task_is_edited_by_name_and_retries_in_its_new_queue(db):
    result = shop.flaky.apply_async(kwargs={"failures": 1, "name": "typo"}, countdown=600)
    job = str(job_of(db, result, "queued")[0])
    assert "missing a required argument: 'name'" in command(db, "jobs", "correct", job, "--remove", "name").stderr
    assert command(db, "jobs", "correct", job, '{"name": "meant"}', "--queue", "moved").returncode == 0
    db.execute("select supervisor.reschedule_job(array[%s::bigint])", [job])
    assert (get(result), noted(db, "typo"), noted(db, "meant")) == (1, 0, 2)
    assert job_of(db, result, "done")[:2] == (int(job), 2)


def test_an_argument_that_was_passed_by_position_is_not_removed_in_silence(db):
    job = job_of(db, shop.nap.apply_async([1], countdown=600), "queued")[0]
    with pytest.raises(InvalidJob, match="change its args"):
        correct_job(db.connect(), job, remove=["seconds"])
    with pytest.raises(psycopg.DataError, match="change its args"):
        db.execute("select supervisor.correct_job(%s, remove => '{seconds}')", [job])


def test_commands_know_the_names_of_positional_arguments(db):
    db.wait_for("select supervisor.is_task('flaky')", True, PATIENCE_S)
    shop.flaky.apply_async(["erased", 0], countdown=600)
    kept = shop.flaky.apply_async([0, "erased"], countdown=600)
    assert command(db, "enqueue", "flaky", '{"name": "erased", "failures": 0}', "--in", "10m").returncode == 0
    calls = "select payload -> 'args' from supervisor.job where payload::text like '%erased%' order by id"
    assert db.rows(calls) == [(["erased", 0],), ([0, "erased"],), ([],)]

    assert command(db, "jobs", "delete", "--arguments", '{"name": "erased"}', "--yes").returncode == 0

    assert db.rows(calls) == [([0, "erased"],)]
    delete_jobs(db.connect(), job_of(db, kept, "queued")[0])


def test_check_reports_calls_that_do_not_fit_and_a_worker_still_makes_them(db):
    calls = [("add", [1]), ("add", [1, 2, 3]), ("where", [1]), ("add", [1, 2]), ("flaky", ["a", 0]), ("echo", [1])]
    jobs = [enqueue(db.connect(), kind, {"args": args}, queue="checked", in_=600).id for kind, args in calls]

    done = command(db, "check", "--queue", "checked", "--json")

    findings = [finding for finding in json.loads(done.stdout)["findings"] if finding["of"] == "jobs"]
    assert {finding["examples"][0]: finding["check"] for finding in findings} == {
        jobs[0]: "payload",
        jobs[1]: "payload",
        jobs[2]: "changed_call",
    }
    assert done.returncode == 4
    delete_jobs(db.connect(), jobs)
    with pytest.raises(TypeError):
        get(shop.app.send_task("add", [1, 2, 3]))
