"""Each form of type works, or is refused by its name before a job depends on it."""

import gc
import weakref
from collections import deque
from functools import partial, wraps
from operator import attrgetter
from typing import TYPE_CHECKING, Annotated, Any, Literal, LiteralString, Never, Self, TypedDict, TypeIs, get_type_hints

import pytest
from pydantic import AfterValidator, BaseModel, Field, SecretStr

from supervisor import Handler, SyncJob, enqueue, handler, result_of, workflow
from supervisor.core.model.changes import WORKFLOW_STEP
from supervisor.core.model.codec import Unstorable, encode_untyped
from supervisor.core.model.signature import read_signature
from supervisor.dashboard import dashboard_app
from supervisor.errors import InvalidHandler, InvalidJob
from supervisor.service.inline.mistakes import unreadable_types_in
from supervisor.workflows.values.forms import form_of
from tests.support.registry import own_registry  # noqa: F401

if TYPE_CHECKING:
    from collections.abc import Sequence

type Json = dict[str, Json] | list[Json] | str | int | None
MISSING = sentinel("MISSING")


class Node(TypedDict):
    children: list[Node]


class Renamed(BaseModel):
    user_id: int = Field(validation_alias="userId")


class Cart(BaseModel):
    total: int

    def doubled(self) -> list[Self]:
        return [self, self]

    def parcels(self) -> Sequence[int]: ...


class Unfinished(BaseModel):
    parts: Sequence[int]


CART = Cart(total=1)


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Json, {"a": [1, None]}),
        (Node, {"children": [{"children": []}]}),
        (list[LiteralString], ["a"]),
        (Annotated[int, {"unit": "s"}], 7),
        (Renamed, Renamed(userId=7)),
    ],
)
def test_a_type_works_for_arguments_and_for_results(annotation, value):
    def echo(value: annotation) -> annotation: ...

    signature = read_signature("echo", echo)
    assert signature.bind(signature.encode({"value": value}), None) == {"value": value}
    assert form_of(echo).converted(value) == value


def test_a_step_may_return_what_only_type_checkers_understand():
    def is_paid(order: int[str]) -> TypeIs[int]: ...
    def fail() -> Never: ...

    annotations = [form_of(step).annotation for step in (CART.doubled, Cart.doubled, is_paid, fail)]
    assert annotations == [list[Cart], list[Cart], bool, None]


def test_a_lazy_import_for_the_parameters_of_a_step_stays_unresolved():
    namespace = {"Cart": Cart}
    source = (
        "lazy from absent import Client\nlazy from decimal import Decimal\ndef step(a: Client) -> list[Decimal]: ..."
    )
    exec(source, namespace)
    assert str(form_of(namespace["step"]).annotation) == "list[decimal.Decimal]"


def test_a_return_type_may_have_lazy_imports_in_its_metadata():
    namespace = {"Annotated": Annotated, "AfterValidator": AfterValidator}
    imports = "lazy from absent import Client\nlazy from string import capwords\n"
    exec(imports + "def step(a: Client) -> Annotated[str, AfterValidator(capwords)]: ...", namespace)
    assert form_of(namespace["step"]).decode('"ada"') == "Ada"


def test_a_lambda_in_a_return_type_may_use_lazy_imports():
    namespace = {"Annotated": Annotated, "AfterValidator": AfterValidator}
    source = "def step() -> Annotated[str, AfterValidator(lambda text: capwords(text))]: ..."
    exec("lazy from string import capwords\n" + source, namespace)
    assert form_of(namespace["step"]).decode('"ada"') == "Ada"


def test_a_lazy_import_that_fails_for_a_return_type_is_reported():
    namespace = {}
    exec("lazy from absent import Receipt\ndef step() -> Receipt: ...", namespace)
    with pytest.raises(Unstorable, match="absent"):
        form_of(namespace["step"])


def test_objects_whose_results_are_recorded_as_plain_json():
    class Decorated:
        def __get__(self, instance, owner): ...
        def __call__(self): ...

    namespace = {}
    source = "from __future__ import annotations\nclass Charge:\n cents: int\n def __call__(self) -> Receipt: ..."
    exec(source, namespace)
    assert [form_of(step).annotation for step in (Decorated(), namespace["Charge"]())] == [Any, Any]


def test_a_model_is_no_secret_because_it_can_fetch_one():
    class Reference(BaseModel):
        path: str

        def get_secret_value(self, client): ...

    def connect(typed: Reference, untyped: Any) -> None: ...

    reference = Reference(path="a")
    text = read_signature("connect", connect).encode({"typed": reference, "untyped": reference})
    assert text == '{"typed":{"path":"a"},"untyped":{"path":"a"}}'


def test_a_deque_may_have_models_with_excluded_fields():
    class Line(BaseModel):
        cached: int = Field(0, exclude=True)

    def lines() -> deque[Line]: ...

    assert form_of(lines).round_trip(deque([Line(cached=1)]), WORKFLOW_STEP, field="value", max_bytes=99)[0] == "[{}]"


def test_what_cannot_work_is_refused_by_name():
    def patch(name: str | MISSING = MISSING) -> None: ...
    def load() -> Unfinished: ...
    def render(context: dict[str, Any]) -> None: ...
    def method(self, order: int) -> None: ...

    with pytest.raises(InvalidHandler, match="uses MISSING, which has no JSON form"):
        read_signature("patch", patch)
    with pytest.raises(InvalidHandler, match="use a function"):
        read_signature("method", method)
    with pytest.raises(Unstorable, match="names 'Sequence'"):
        form_of(load)
    with pytest.raises(InvalidJob, match=r"payload\.context\.users\[0\]: is an object, which has no JSON form"):
        read_signature("render", render).encode({"context": {"users": [object()]}})


@pytest.mark.parametrize("public", [enqueue, result_of, Handler, dashboard_app])
def test_the_types_of_public_names_can_be_read(public):
    assert get_type_hints(public)


def parcels(order: int) -> Sequence[int]: ...
def count(order: Sequence[int]) -> int: ...


def test_the_check_finds_each_step_whose_return_type_cannot_be_read():
    @workflow("fulfil")
    def fulfil(job: SyncJob) -> None:
        def nested() -> Sequence[int]: ...

        job.step("count", count, [7])
        job.step("parcels", partial(parcels, 7))
        job.step("method", CART.parcels)
        job.step("nested", nested)

    @handler("load", result_for=60)
    def load() -> Unfinished: ...

    problems = [*unreadable_types_in(fulfil), *unreadable_types_in(load)]
    assert len(problems) == 4
    assert all("names 'Sequence'" in problem for problem in problems)


def test_a_word_in_a_literal_is_no_lazy_import():
    namespace = {"Literal": Literal}
    exec("lazy import absent\ndef step() -> Literal['absent', 'other']: ...", namespace)
    assert form_of(namespace["step"]).decode('"absent"') == "absent"


def test_a_signal_may_have_a_secret_in_an_excluded_field():
    class Approval(BaseModel):
        by: str
        token: SecretStr = Field(exclude=True)

    text, _ = encode_untyped(Approval(by="ada", token="s3cret"), field="value", max_bytes=99)
    assert text == '{"by":"ada"}'


class Report:
    def upload(self): ...
    def size(self) -> int: ...
    def __call__(self) -> int: ...


def capturing(report):
    def size(unit: str) -> int:
        return report.size()

    return size


def decorated(report):
    return wraps(report.size)(lambda: report.size() + 1)


def one() -> int:
    return 1


def decorated_global(report):
    return wraps(one)(lambda: report.size() + one())


@pytest.mark.parametrize(
    "step_of", [attrgetter("upload"), attrgetter("size"), capturing, decorated, decorated_global, lambda it: it]
)
def test_the_data_of_a_steps_function_is_freed_with_its_run(step_of):
    report, forms_of_run = Report(), {}
    step, alive = step_of(report), weakref.ref(report)
    assert form_of(step, forms_of_run) is form_of(step, forms_of_run)

    del report, step, forms_of_run
    gc.collect()

    assert alive() is None


def passing_on(function):
    @wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


class Shelf(BaseModel):
    def _copies(self) -> list[Self]: ...

    copies = passing_on(_copies)


def test_runs_share_the_codec_of_a_function_that_is_wrapped_under_another_name():
    assert form_of(passing_on(one), {}) is form_of(passing_on(one), {})
    assert form_of(Shelf().copies, {}) is form_of(Shelf().copies, {})
    assert form_of(Shelf().copies).annotation == list[Shelf]
