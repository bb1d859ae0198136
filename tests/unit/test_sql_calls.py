"""The layers of the SQL functions: the core reaches its features only through seams.sql, and circles stay small.

These tests read the files as they are written, before inline blocks are pasted in.
"""

import re

import pytest

from supervisor.core.db.schema import function_files, inline_blocks

CALLS_OUTSIDE_OF_SEAMS = {
    ("reclaim", "pending_follow_up"): "a job that turns out to be alive cancels its failure handler",
    ("bury_finished", "add_alerts"): "it skips the seam `buried`, because a committed job must not be compensated",
    ("low_water", "free_places"): "a poll must not wake a worker for a queue that has no free permit",
    ("cancel_jobs", "follows_up"): "skipping failure handlers is part of this command's documented filter",
    ("store_correction", "retry_job_from"): "the parameter from_step is that command of workflows",
}
"""Direct calls from the core to a feature. This list may only shrink: add a seam instead."""

LARGEST_CIRCLE = 5

SEAMS = "core/seams"
FILES = {
    f"{owner}/{name}": re.sub(r"--.*", "", text)
    for owner, folder in {"core": function_files.CORE, **function_files.FEATURES}.items()
    for name, text in function_files.read(folder).items()
    if not name.endswith(("previous", "dropped"))  # these are about earlier releases
}
DEFINITION = r"create or replace function \{schema\}\.(\w+)\("
HOME = {name: file for file, text in FILES.items() for name in re.findall(DEFINITION, text)}


def used_by(text: str) -> dict[str, str]:
    """The functions and inline blocks that *text* uses, each with the file that defines it."""
    functions = {name: HOME[name] for name in re.findall(r"\{schema\}\.(\w+)\(", text) if name in HOME}
    blocks = [name for name, _ in inline_blocks.USE.findall(text) if not name.startswith("seam.")]
    return functions | {name: f"{name.partition('.')[0]}/inline" for name in blocks}


def test_the_core_calls_features_only_through_seams():
    found = set()
    for file, text in FILES.items():
        if file.startswith("core/") and file != SEAMS:
            parts = [file, *re.split(DEFINITION, text)]
            for caller, body in zip(parts[::2], parts[1::2], strict=True):
                found |= {(caller, name) for name, home in used_by(body).items() if not home.startswith("core/")}

    assert found == CALLS_OUTSIDE_OF_SEAMS.keys()


def test_few_files_call_each_other_in_a_circle():
    calls = {file: set(used_by(text).values()) for file, text in FILES.items()}

    def reached_from(start: str) -> set[str]:
        seen, todo = {start}, [start]
        while todo:
            new = calls[todo.pop()] - seen
            seen |= new
            todo += new
        return seen

    reached = {file: reached_from(file) for file in FILES}
    largest = max(([other for other in reached[file] if file in reached[other]] for file in FILES), key=len)

    assert len(largest) <= LARGEST_CIRCLE, sorted(largest)


def test_every_inline_block_is_used():
    defined = inline_blocks.parse("seam", function_files.read(function_files.CORE)["seams"])
    for owner, folder in {"core": function_files.CORE, **function_files.FEATURES}.items():
        defined |= inline_blocks.parse(owner, function_files.read(folder).get("inline", ""))

    assert defined.keys() == {name for text in FILES.values() for name, _ in inline_blocks.USE.findall(text)}


BLOCKS = """-- The header of the file.


-- outer(a, b): a block that uses another.
--
-- Params   more of its header.
if $a then
    {test.inner($b)}
end if;


-- inner(b): one line.
perform $b;
"""


def test_a_block_is_pasted_with_its_arguments_and_indented():
    text = "    {test.outer(x in (1, 2), f(array[3, 4], ',)'))}"

    pasted = inline_blocks.expand(text, inline_blocks.parse("test", BLOCKS))

    assert pasted == "    if x in (1, 2) then\n        perform f(array[3, 4], ',)');\n    end if;"


def test_a_block_rejects_a_wrong_number_of_arguments():
    with pytest.raises(RuntimeError, match=r"the block takes \(a, b\)"):
        inline_blocks.expand("{test.outer(1)}", inline_blocks.parse("test", BLOCKS))
