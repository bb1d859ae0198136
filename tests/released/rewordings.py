"""Replaces the strings in a release's tests that quote a message whose wording has changed.

rewordings.json lists them: the source of each old string and of its new form, by the name of a function or constant.
It names no files, because tests move between releases.
When a commit has reworded messages and adapted today's tests, this command adds the same edits to that list:

    python -m tests.released.rewordings BEFORE AFTER

It copies only strings that were replaced one for one, and names the functions that have changed in other ways too.
"""

import ast
import difflib
import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.released.names import ROOT

LIST = Path(__file__).with_name("rewordings.json")


def listed() -> dict[str, dict[str, str]]:
    """The new source of each old string, by the name of the function or constant that contains it."""
    return json.loads(LIST.read_text())


def reworded(source: str, table: dict[str, dict[str, str]]) -> str:
    """The *source* of a test file, with the strings that *table* replaces. The line numbers stay."""
    lines = source.encode().splitlines(keepends=True)
    found = [
        (node, new)
        for name, definition in _definitions(source)
        if name in table
        for node in _strings(definition)
        if (new := table[name].get(ast.unparse(node)))
    ]
    for node, new in sorted(found, key=lambda one: (one[0].lineno, one[0].col_offset), reverse=True):
        first, last = node.lineno - 1, node.end_lineno - 1
        replacement = f"({new}{chr(10) * (last - first)})".encode()
        lines[first : last + 1] = [lines[first][: node.col_offset] + replacement + lines[last][node.end_col_offset :]]
    return b"".join(lines).decode()


def changes(before: ast.AST, after: ast.AST) -> dict[str, str]:
    """The strings of *before* that have another text in *after*, and that *after* no longer has anywhere."""
    old, new = ([ast.unparse(node) for node in _strings(one)] for one in (before, after))
    pairs = {}
    for how, start, end, new_start, new_end in difflib.SequenceMatcher(None, old, new, autojunk=False).get_opcodes():
        if how == "replace" and end - start == new_end - new_start:
            pairs.update(zip(old[start:end], new[new_start:new_end], strict=True))
    return {one: other for one, other in pairs.items() if one not in new}


def _definitions(source: str) -> Iterator[tuple[str, ast.AST]]:
    for node in ast.parse(source).body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield node.name, node
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            yield ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target), node


def _strings(node: ast.AST) -> Iterator[ast.expr]:
    """The strings below *node*, without docstrings. An f-string counts as one."""
    if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str | bytes)):
        yield node
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout


def main(before: str, after: str) -> None:
    table = listed()
    for path in _git("diff", "--name-only", "--diff-filter=M", before, after, "--", "tests/*.py").split():
        source = _git("show", f"{before}:{path}")
        new = dict(_definitions(_git("show", f"{after}:{path}")))
        for name, old in _definitions(source):
            if name in new and (pairs := changes(old, new[name])):
                known = table.get(name, {})
                table[name] = pairs | {one: pairs.get(other, other) for one, other in known.items()}
        for name, edited in _definitions(reworded(source, table)):
            if name in new and ast.dump(edited) != ast.dump(new[name]):
                print(f"{path}::{name} has changed in other ways too")
    LIST.write_text(json.dumps(table, indent=1, sort_keys=True, ensure_ascii=False) + "\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
