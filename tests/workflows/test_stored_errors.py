"""An error that was stored gives a later run what it gave the first, or refuses."""

import gc
import json
import subprocess
import sys
import traceback
from pathlib import Path

import httpx
import psycopg
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from supervisor.core.features.needs.model import indicates_outage
from supervisor.core.model.backoff import Backoff
from supervisor.core.model.outcome import Outcome
from supervisor.core.model.retry_on import apply_retry_rules
from supervisor.workflows.values.stored_errors import MAX_BYTES, decode, encode
from tests.workflows import sample_errors as samples
from tests.workflows.sample_errors import SAMPLES, SECRET, Declined, Order, caught, having

RULES = {TimeoutError: Backoff(5), ValueError: None, httpx.HTTPError: Backoff(9)}


class Refused(BaseException):
    pass


def refuse(reason):
    raise Refused(reason)


def again(error):
    text = encode(error)
    assert len(text) <= MAX_BYTES
    assert text.isascii()
    return decode(text, refuse)


def refused():
    return pytest.raises(Refused, match="catch the error inside the step's function")


def seen(error, look):
    """What a handler and the worker can see of *error*, in a form that shows the types of values."""
    outcome = apply_retry_rules(Outcome.from_exception(error), error, RULES, 1)
    judgement = indicates_outage(error), outcome.event, outcome.reason, outcome.delay, outcome.backoff
    return ascii((type(error).__mro__, str(error), error.__suppress_context__, judgement, look(error)))


def in_another_process(program, given):
    program = f"from tests.workflows.test_stored_errors import *\ngiven = json.load(sys.stdin)\n{program}"
    done = subprocess.run(
        [sys.executable, "-c", program],
        input=json.dumps(given), capture_output=True, text=True, cwd=Path(__file__).parents[2],
    )  # fmt: skip
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("name", SAMPLES)
def test_a_restored_error_equals_the_original_without_credentials(name):
    make, look = SAMPLES[name]
    error = make()
    later = again(error)

    assert type(later) is type(error)
    assert seen(later, look) == seen(error, look)
    assert seen(again(later), look) == seen(error, look)  # it may be the context of a later step's error
    assert SECRET not in encode(error)
    assert traceback.format_exception(later)


def test_errors_are_the_same_in_another_process():
    errors = {name: make() for name, (make, _) in SAMPLES.items()}
    program = "print(json.dumps({n: seen(decode(text, refuse), SAMPLES[n][1]) for n, text in given.items()}))"

    there = in_another_process(program, {name: encode(error) for name, error in errors.items()})

    assert there == {name: seen(error, SAMPLES[name][1]) for name, error in errors.items()}


DJANGO = """
import django
from django.conf import settings
settings.configure()
django.setup()
from django.core.validators import validate_email
from django.db import models
class Shop(models.Model):
    class Meta:
        app_label = "a"
class Owner(models.Model):
    shop = models.OneToOneField(Shop, models.CASCADE)
    class Meta:
        app_label = "a"
"""


def test_errors_of_django_models_are_taken_by_their_classes_in_another_process():
    raised = "[Shop.DoesNotExist('no'), caught(getattr, Shop(), 'owner'), caught(validate_email, 'x')]"
    texts = in_another_process(f"{DJANGO}\nprint(json.dumps([encode(error) for error in {raised}]))", None)
    program = (
        "a, b, c = (decode(text, refuse) for text in given)\n"
        "print(json.dumps([type(a) is Shop.DoesNotExist, type(b) is Shop.owner.RelatedObjectDoesNotExist, c.messages]))"
    )

    assert in_another_process(DJANGO + program, texts) == [True, True, ["Enter a valid email address."]]


def test_database_error_keeps_its_diagnostics_and_postgresql_can_read_any_text(db):
    with psycopg.connect(db.conninfo, autocommit=True) as conn:
        conn.execute("create temp table one (a int constraint one_key unique)")
        error = caught(conn.execute, "insert into one values (1), (1)")
        later = again(error)
        fields = [name for name in dir(error.diag) if not name.startswith("_")]
        assert [getattr(later.diag, name) for name in fields] == [getattr(error.diag, name) for name in fields]
        assert (type(later), later.sqlstate, later.diag.constraint_name) == (type(error), "23505", "one_key")
        assert (str(later), indicates_outage(later)) == (str(error), False)

        text = encode(ValueError(*samples.VALUES))
        [stored] = conn.execute("select %s::json::jsonb::text", [text]).fetchone()
    assert decode(stored, refuse).args == samples.VALUES
    assert "\\u" not in text.replace("\\\\", "")  # a SQL_ASCII database reads no escape above ASCII


def test_failed_connection_keeps_no_password(db):
    error = caught(psycopg.connect, db.conninfo, dbname="missing", password=SECRET)

    assert SECRET not in encode(error)
    assert seen(again(error), repr) == seen(error, repr)


def test_sql_parameters_are_only_in_the_message():
    error = samples.sqlalchemy_error()
    later = again(error)

    assert (type(later), str(later), str(again(later))) == (type(error), str(error), str(error))
    assert encode(error).count(SECRET) == 1
    with refused():
        later.params[0]


@pytest.mark.parametrize(
    "use",
    [
        lambda order: order.total(), lambda order: order._private, lambda order: order.api_key == "a", str, len, hash,
        list, int, lambda order: order == 1, lambda order: 1 + order, lambda order: order[0], lambda order: f"{order}",
    ],
)  # fmt: skip
def test_access_to_unstored_parts_of_an_error_is_refused(use):
    order = again(having(ValueError(), order=Order())).order

    assert (order.id, repr(order), hasattr(order, "nope")) == (7, "<Order, not kept>", False)
    with refused():
        use(order)


def test_credentials_are_not_stored_and_not_replaced_by_other_values():
    address = f"postgresql://ann:{SECRET}@db/shop"
    with httpx.Client(headers={"X-Own": SECRET}) as client:
        error = having(ValueError(), address=address, client=client, sent={"Authorization": SECRET, "a": 1})
        assert SECRET not in encode(error)
        later = again(error)

    assert (repr(later.address), later.sent["a"]) == ("'postgresql://ann:***@db/shop'", 1)
    for value in (later.address, later.client, later.sent["Authorization"]):
        with refused():
            str(value)
    with refused():
        again(samples.status_error()).response.headers.get("set-cookie").split()
    assert again(ValueError(address)).args == (address,)


def test_large_values_are_given_up_first():
    later = again(samples.status_error(text="é" * 1_000_000))

    assert (later.response.status_code, indicates_outage(later)) == (503, True)
    with refused():
        later.response.text.strip()
    assert str(again(ValueError("a" * 50_000))) == "a" * 50_000
    for error in (ValueError("a" * 100_000), ValueError(1, "a" * 100_000), KeyError(["a"] * 100_000)):
        later = again(error)
        with refused():
            str(later)
    assert len(again(ExceptionGroup("many", [ValueError(n) for n in range(500)])).exceptions) == 500
    with refused():
        again(ExceptionGroup("too many", [ValueError(n) for n in range(50_000)]))


def test_cycles_and_long_chains_end():
    error, loop = ValueError("a"), []
    loop += [loop, loop]
    later = again(having(error, __cause__=having(KeyError(), __cause__=error), loop=loop))
    assert later.__cause__.__cause__ is later
    with refused():
        len(later.loop)

    for number in range(10_000):
        error = having(ValueError(number), __context__=error)
    later = again(again(error))
    assert later.__context__.args == (9998,)
    with refused():
        while later:
            later = later.__context__


class Hostile(Exception):
    def __str__(self):
        raise SystemExit

    def __getattribute__(self, name):
        raise SystemExit


class HostileResponse:
    __str__ = __repr__ = __bool__ = Hostile.__str__
    status_code = property(Hostile.__str__)


def test_error_whose_code_raises_is_stored():
    later = again(Hostile(1, HostileResponse()))
    kind, args = type(later), BaseException.args.__get__(later)

    assert (kind, args[0]) == (Hostile, 1)
    with refused():
        bool(args[1].status_code)


def test_message_that_cannot_be_made_again_is_refused():
    class Counting(Exception):
        def __str__(self):
            return str(next(numbers))

    numbers = iter(range(9))
    with refused():
        again(Counting())


def test_class_of_a_function_is_the_newest():
    def define():
        class Local(Exception):
            pass

        return Local

    classes = [define(), define(), define()]
    text = encode(classes[0]())

    assert type(decode(text, refuse)) is classes[2]


def test_class_that_is_not_loaded_gets_a_stand_in_and_is_not_imported():
    base = type("TransportError", (LookupError,), {"__module__": "this", "retry": True, "hint": property(id)})
    kind = type("Gone", (base,), {"__module__": "this", "__str__": lambda self: "gone", "__getattr__": lambda *_: None})
    text = encode(having(kind(1), order=7))
    del base, kind
    gc.collect()

    for later in (decode(text, refuse), again(decode(text, refuse))):
        assert (type(later).__name__, str(later), later.args, later.order, later.retry) == (
            "Gone",
            "gone",
            (1,),
            7,
            True,
        )
        assert isinstance(later, LookupError)
        assert indicates_outage(later)
        for name in ("hint", "anything"):
            with refused():
                getattr(later, name)
    assert "this" not in sys.modules


@pytest.mark.parametrize(
    "text",
    ["", "null", '{"format": 2}', encode(ValueError("x")).replace("builtins:ValueError", "subprocess:Popen")],
)
def test_text_that_is_no_stored_error_is_refused(text):
    with refused():
        decode(text, refuse)


TEXTS = st.text(st.characters(exclude_characters="@") | st.sampled_from("\x00\ud83d\ude00~;\\u0"), max_size=10)
KEYS = st.none() | st.booleans() | st.integers() | TEXTS | st.binary(max_size=5) | st.uuids() | st.dates()
VALUES = st.recursive(
    KEYS | st.floats() | st.decimals() | st.timedeltas() | st.datetimes(timezones=st.none() | st.timezones()),
    lambda inner: st.lists(inner, max_size=3) | st.tuples(inner, inner) | st.dictionaries(KEYS, inner, max_size=3),
    max_leaves=6,
)
CLASSES = st.sampled_from([ValueError, KeyError, OSError, TimeoutError, StopIteration, ImportError, samples.Both])
ERRORS = st.recursive(
    st.builds(lambda kind, args, x: having(kind(*args), x=x), CLASSES, st.lists(VALUES, max_size=3), VALUES)
    | st.builds(Declined, VALUES, code=st.integers(400, 600)),
    lambda inner: (
        st.builds(ExceptionGroup, TEXTS, st.lists(inner, min_size=1, max_size=3))
        | st.builds(having, inner, __cause__=inner)
        | st.builds(having, inner, __context__=inner)
        | st.builds(RuntimeError, inner)
    ),
    max_leaves=5,
)


def tree(error):
    linked = [error.__cause__, error.__context__, *getattr(error, "exceptions", ())]
    return seen(error, samples.whole), [one and tree(one) for one in linked]


@settings(max_examples=300, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(ERRORS)
def test_generated_errors_are_the_same_again(error):
    assert tree(again(error)) == tree(error)
