"""A bulk enqueue stores the payloads that single enqueues would store, and refuses the same ones."""

import json

import pytest

from supervisor import handler
from supervisor.core.model import bound_handler
from supervisor.errors import InvalidJob

TEXTS = ("", 'quo"te', "back\\slash", "line\nfeed\ttab\r", "\x01\x1f\x7f", "ünïcödé €", "\U0001f600", "%s %%")
USUAL = {"n": 1, "note": "a"}


@handler("bulk.said")
async def said(n: int, note: str = "") -> None: ...


@pytest.fixture
def enqueue_many(monkeypatch):
    """Returns the jobs in place of sending them."""

    class Enqueuer:
        def many(self, conn, jobs, on_conflict, schema):
            return jobs

    monkeypatch.setattr(bound_handler, "_get_enqueuer", Enqueuer)
    return lambda payloads: said.enqueue_many(None, payloads)


def test_each_value_is_written_as_json_reads_it_and_later_changes_have_no_effect(enqueue_many):
    payloads = [{"note": note, "n": n} for note in TEXTS for n in (0, -1, 2**64 - 1, -(2**64))]
    expected = [dict(payload) for payload in payloads]

    jobs = enqueue_many(payloads)
    payloads[0]["note"] = "\x00"

    assert [json.loads(job.payload_json) for job in jobs] == expected


@pytest.mark.parametrize("wrong", [{"note": "a"}, {"n": 1, "more": 2}, {"n": "1x"}, {"n": 1, "note": "\x00"}])
def test_a_wrong_payload_gets_the_error_of_a_single_job(enqueue_many, wrong):
    with pytest.raises(InvalidJob) as single:
        said.new_job(**wrong)

    for bulk in ([wrong, wrong], [USUAL, wrong], [wrong, USUAL]):
        with pytest.raises(InvalidJob) as many:
            enqueue_many(bulk)
        assert str(many.value) == str(single.value)
