"""A workflow's first step parses its handler's source, and must not fail because of a finalizer."""

import ast
import gc

from supervisor.core.runtime.syntax_trees import parse


def test_a_finalizer_that_parses_does_not_break_a_parse():
    finalized = []

    class Garbage:
        def __del__(self):
            finalized.append(ast.parse("x + 1"))

    gc.collect()
    cycle = Garbage()
    cycle.itself = cycle
    del cycle

    assert len(parse("y = [1, 2, 3]\n" * 2000).body) == 2000
    assert finalized
