"""Names that only type checkers import are an error only where a type is needed."""

from typing import Any

import pytest

from supervisor import Batch
from supervisor.core.model import batch, signature
from supervisor.core.model.hooks import start_hooks_by_parameter
from supervisor.core.model.return_values import returns_nothing
from supervisor.errors import InvalidHandler


def function(head: str) -> Any:
    """A function whose annotations are not evaluated at its definition."""
    scope: dict[str, Any] = {"Batch": Batch}
    exec(f"def f{head}: ...", scope)
    return scope["f"]


def test_a_return_type_may_be_missing() -> None:
    fn = function("(n: int) -> list[Missing] | None")
    assert start_hooks_by_parameter(fn) == {}
    assert signature.annotations_of("k", fn, ()) == {"n": int}
    assert signature.read_signature("k", fn).job_parameter is None
    assert not returns_nothing(fn, per_batch_item=False)
    assert batch.signature_of("k", function("(items: Batch[dict[str, int]]) -> Missing"), 10).job_parameter is None


def test_a_missing_type_of_a_parameter_is_named() -> None:
    with pytest.raises(InvalidHandler, match="names 'Missing', which is not there at run time"):
        signature.read_signature("k", function("(n: list[Missing]) -> None"))
