"""Gives a test the code blocks of the manual that it runs.

A block names its test behind its language, as in "```python orders.py test=workflows/test_docs".
tests/manual/test_blocks.py checks that this test asks for the blocks of that page, and takes care of all others.
"""

from pathlib import Path

from manual.pages import DOCS, README, ROOT, Block, blocks


def examples(page: str, test_file: str) -> list[Block]:
    """The blocks of *page* that name *test_file*, which is the caller's `__file__`."""
    test = Path(test_file).resolve().relative_to(ROOT / "tests").with_suffix("").as_posix()
    found = [block for block in blocks(README if page == README.name else DOCS / page) if block.test == test]
    assert found, f"no block of {page} says test={test}"
    return found
