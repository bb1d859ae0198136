"""A workflow that began on an earlier version of Python continues on this one, with the same steps and errors."""

import enum
import http
import json
import pickle
import subprocess
from collections import OrderedDict
from dataclasses import make_dataclass
from functools import partial
from types import SimpleNamespace

import pydantic
import pytest

from supervisor import NewJob, SyncJob, handler, workflow
from supervisor.workflows.journal import adopted, arguments, child_jobs
from supervisor.workflows.journal.arguments import digest_of_data, digests_of_0_10
from supervisor.workflows.journal.origin import part_of
from supervisor.workflows.journal.stable_repr import UNICODE_VERSION, repr_in, stable_repr
from supervisor.workflows.values.stored_errors import decode, encode
from tests.db.shared import shares_db
from tests.workflows.stage import db, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

HEART, HARP = "\U0001fa77", "\U0001fa89"  # of Unicode 15 and 16
Note = make_dataclass("Note", ["text", ("tag", str, HARP)], frozen=True)


@pytest.mark.parametrize(
    ("version", "text"),
    [
        ("14.0.0", r"'é😀\U0001fa77\U0001fa89\n'"),
        ("15.1.0", rf"'é😀{HEART}\U0001fa89\n'"),
        ("16.0.0", rf"'é😀{HEART}{HARP}\n'"),
    ],
)
def test_a_text_is_shown_as_that_python_showed_it(version, text):
    assert repr_in(version, f"é😀{HEART}{HARP}\n") == text


def test_the_table_agrees_with_the_repr_of_new_digests():
    everything = "".join(map(chr, range(0x110000)))
    assert repr_in(UNICODE_VERSION, everything) == stable_repr(everything)


def test_the_digest_of_python_3_11_is_among_the_earlier_ones():
    assert "d5961f4da16c.." in digests_of_0_10(7, ({"text": [HEART, HARP]},), None)


@pytest.fixture
def start_on(stage, monkeypatch):
    """Starts a workflow with the `repr` of a version of Unicode."""

    def start(version, function):
        with monkeypatch.context() as patch:
            for module in (arguments, child_jobs):
                patch.setattr(module, "stable_repr", partial(repr_in, version))
            return stage.start(function, declare=workflow)

    return start


@pytest.mark.parametrize("version", ["14.0.0", "15.1.0"])
@pytest.mark.parametrize("is_bound", [False, True])
@pytest.mark.parametrize("wrap", [str, lambda text: {"a": {text, "b"}}, Note])
@pytest.mark.parametrize(("later", "status"), [(HEART + HARP, "done"), (HARP + HEART, "dead")])
def test_arguments_with_new_characters_are_still_compared(stage, start_on, version, is_bound, wrap, later, status):
    def post(text) -> None:
        stage.do("post")

    def thank(job: SyncJob):
        given = wrap(turned(job, HEART + HARP, later))
        job.step("post", *[partial(post, text=given)] if is_bound else [post, given])
        job.wait_for("read")

    start_on(version, thank).signal("read")
    assert (stage.status, stage.effects) == (status, ["post"])


def test_the_calls_for_one_item_get_their_own_results_in_any_order(stage, start_on):
    def echo(text: str) -> str:
        return text

    def thank(job: SyncJob):
        results = {text: job.step("echo", echo, text, item=1) for text in turned(job, [HEART, HARP], [HARP, HEART])}
        job.wait_for("read")
        return results

    assert start_on("14.0.0", thank).signal("read").result == {HEART: HEART, HARP: HARP}


def test_a_gather_with_new_characters_finds_its_child_jobs(stage, start_on):
    @handler("pythons.echo")
    def echo(text: str) -> str:
        return stage.do(text)

    def thank(job: SyncJob):
        texts = job.gather("post", [NewJob("pythons.echo", {"text": text}) for text in (HEART, HARP)])
        job.wait_for("read")
        return texts

    assert start_on("14.0.0", thank).signal("read").result == [HEART, HARP]
    assert sorted(stage.effects) == [HEART, HARP]


@pytest.mark.parametrize(("args", "text"), [((HEART,), r"('\U0001fa77',)"), (([HEART],), r"[1:[1:'\U0001fa77']]")])
def test_an_adopted_step_with_new_characters_has_the_same_data(args, text):
    call = SimpleNamespace(args=args, key=None, branch=SimpleNamespace(tree=SimpleNamespace(job_id=7)))
    assert not adopted.has_other_data(call, part_of(7, text, None))
    assert adopted.has_other_data(call, part_of(7, text.replace("fa77", "fa89"), None))


def test_a_frozendict_is_data_and_its_digest_of_0_10_is_accepted():
    one, two = ((frozendict(amount=amount),) for amount in (1, 2))
    assert digest_of_data(7, one, None) != digest_of_data(7, two, None)
    assert digest_of_data(7, (object(),), None) in digests_of_0_10(7, one, None)


class Order(pydantic.BaseModel):
    number: int


class Declined(Exception):
    pass


class Described(Exception):
    def __str__(self):
        return "declined"


def invalid_order():
    with pytest.raises(pydantic.ValidationError) as caught:
        Order(number="one")
    return caught.value


def replayed_with(message, error):
    stored = json.loads(encode(error))
    stored["errors"][0]["message"] = message
    return decode(json.dumps(stored), pytest.fail)


@pytest.mark.parametrize(
    ("error", "read"),
    [
        (subprocess.CalledProcessError(1, ["false"]), lambda error: error.returncode),
        (FileNotFoundError(2, "No such file", "a"), lambda error: error.filename),
        (KeyError(OrderedDict(a=1)), lambda error: error.args),
        (Declined("card", frozendict(code=5)), lambda error: (error.args, type(error.args[1]))),
        (Declined(http.HTTPStatus(422), "no address"), lambda error: error.args),
        (invalid_order(), lambda error: error.errors()),
    ],
)
def test_an_error_keeps_the_message_that_an_earlier_python_gave_it(error, read):
    replayed = replayed_with("as it was then", error)
    assert isinstance(replayed, type(error))
    assert (str(replayed), read(replayed)) == ("as it was then", read(error))


def test_a_reworded_error_can_be_pickled_and_raised_anew():
    replayed = replayed_with("as it was then", ValueError("a", 1))
    assert (type(copy := pickle.loads(pickle.dumps(replayed))), copy.args) == (ValueError, ("a", 1))
    assert str(type(replayed)("new")) == "new"


def test_a_reworded_validation_error_can_be_pickled():
    copy = pickle.loads(pickle.dumps(replayed_with("as it was then", invalid_order())))
    assert (type(copy), copy.errors()) == (pydantic.ValidationError, invalid_order().errors())


def test_a_reworded_validation_error_still_knows_that_it_came_from_json():
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(tuple[int, list[int]]).validate_json('["one", 2]')
    replayed = replayed_with(str(caught.value).replace("valid integer", "whole number"), caught.value)
    assert replayed.errors() == caught.value.errors()


class Right(enum.Flag):
    READ = 1


@pytest.mark.parametrize("error", [Described(), PermissionError(Right.READ), Declined(Order(number=1))])
def test_a_message_in_which_the_application_has_a_part_is_still_checked(error):
    with pytest.raises(pytest.fail.Exception, match="now reads differently"):
        replayed_with("as it was then", error)


class Quoting(Exception):
    def __str__(self):
        return f"declined: {self.args!r}"


def invalid_right():
    with pytest.raises(pydantic.ValidationError) as caught:
        pydantic.TypeAdapter(str | None).validate_python([Right.READ])
    return caught.value


@pytest.mark.parametrize("error", [invalid_order(), invalid_right(), Quoting(HEART), Declined(Right.READ, HEART)])
def test_any_message_keeps_the_links_and_escapes_of_earlier_versions(error):
    """A workflow may have passed the message to a step, whose arguments each replay compares."""
    link = f"errors.pydantic.dev/{pydantic.version.version_short()}/"
    then = str(error).replace(link, "errors.pydantic.dev/2.9/").replace(HEART, ascii(HEART)[1:-1])
    assert str(replayed_with(then, error)) == then != str(error)


@pytest.mark.parametrize("mapping", [dict, frozendict, OrderedDict])
def test_the_headers_of_a_request_are_not_recorded(mapping):
    error = Declined()
    error.request = mapping(url="u", headers={"X-Signature": "s3cr3t"})
    assert "s3cr3t" not in encode(error)
