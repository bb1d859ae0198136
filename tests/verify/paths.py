"""Which files of the repository a piece of source may read, as patterns for `fnmatch`, where `*` also matches `/`.

Paths that are built from `__file__` and constants are computed. Where the computation stops at a directory, as in
`DOCS / name` or `copytree(ROOT, place)`, everything below that directory counts as read. So does each path, page or
module that a string names, because a subprocess may get that string.

Elsewhere: which definitions a test uses (readers.py).
"""

import ast
import posixpath
import re
from collections.abc import Callable, Iterator
from typing import Final

EVERYTHING: Final = "*"
TOPS: Final = ("bench", "docs", "manual", "scripts", "tests")
_READ_ALL: Final = re.compile(r"^(make|grep|ls-files|--collect-only)$|\bgit (ls-files|grep)\b|^make [a-z-]+$")
_PATH: Final = re.compile(rf"(?<![\w.-])(?:{'|'.join(TOPS)})/[\w./*-]*")
_MODULE: Final = re.compile(
    rf"(?<![\w./-])(?:{'|'.join(TOPS)})\.[\w.]*|(?:(?<=-m )|(?<=from )|(?<=import ))(?:{'|'.join(TOPS)})\b(?!\.)"
)
_FROM_IMPORT: Final = re.compile(r"\bfrom ([\w.]+) import (\w+)$", re.MULTILINE)
_FILE: Final = re.compile(r"[\w*-]*\.md\b|\btest_[\w*]*\.py\b")
_PLACES_TO_RUN: Final = ("cwd", "root", "tree", "PYTHONPATH", "Release", "Terminal")
"""The keywords, keys and classes that take the place from which a program is started or imported. If that is the root,
the program reads what its arguments name, and not the whole repository."""

Lookup = Callable[[ast.expr], str | None]


def value(node: ast.AST, file: str, lookup: Lookup) -> str | None:
    """The path that *node* in *file* stands for, relative to the root. *lookup* gives the path of a global name."""

    def below(base: ast.expr, *names: str) -> str | None:
        path = value(base, file, lookup)
        return None if path is None else posixpath.normpath(posixpath.join(path, *names))

    match node:
        case ast.Name("__file__"):
            return file
        case ast.BinOp(base, ast.Div(), ast.Constant(str(name))) | ast.Call(
            ast.Name("Path"), [base, ast.Constant(str(name))]
        ):
            return below(base, name)
        case ast.Attribute(base, "parent"):
            return below(base, "..")
        case ast.Subscript(ast.Attribute(base, "parents"), ast.Constant(int(level))):
            return below(base, *[".."] * (level + 1))
        case ast.Call(ast.Name("Path" | "str"), [base]) | ast.Call(ast.Attribute(base, "resolve" | "absolute"), []):
            return below(base)
        case ast.Call(ast.Attribute(base, "with_name"), [ast.Constant(str(name))]):
            return below(base, "..", name)
        case ast.Call(ast.Attribute(base, "with_name"), [ast.JoinedStr(parts)]):
            return below(base, "..", "".join(_texts(parts)))
        case ast.Call(ast.Attribute(base, "with_suffix"), [ast.Constant(str(suffix))]) if path := below(base):
            return posixpath.splitext(path)[0] + suffix
        case ast.Call(ast.Attribute(base, "glob" | "rglob" as how), [ast.Constant(str(pattern))]):
            return below(base, "*" * (how == "rglob") + pattern.replace("**/", "*"))
        case ast.Call(ast.Attribute(base, "with_name" | "with_stem" | "with_suffix")):
            return below(base, "..")
        case ast.Call(ast.Attribute(_, "dirname"), [base]):
            return below(base, "..")
        case ast.Attribute(base, "parents") if below(base):
            return "."
        case ast.Name() | ast.Attribute():
            return lookup(node)
    return None


def read_by(node: ast.AST, file: str, lookup: Lookup, *, to_run: bool = False) -> Iterator[str]:
    """The patterns for *node*. A module that is named as `tests.a.b` is given as the path `tests/a/b`.

    With *to_run*, the root itself does not count: it is only compared, or a program starts there.
    """
    if (path := value(node, file, lookup)) is not None:
        if path != "." or not to_run:
            yield EVERYTHING if path == "." or path.startswith("..") else path
        return
    match node:
        case ast.BinOp(base, ast.Add()) if value(base, file, lookup):
            yield EVERYTHING
        case ast.Call(_, words, keywords) if _starts_all_tests(words, keywords, file, lookup):
            yield from ("tests", *(pattern for word in words for pattern in read_by(word, file, lookup)))
        case ast.Expr(ast.Constant()):
            return  # a docstring
        case ast.BinOp(base, ast.Div(), name):
            yield from (*read_by(base, file, lookup), *read_by(name, file, lookup))
        case ast.Attribute(base):
            yield from read_by(base, file, lookup)
        case ast.Constant(str(text)):
            yield from _named_in(text)
        case ast.Call(ast.Attribute(_, "parametrize"), [ast.Constant(), *values], keywords):  # without the names
            yield from (pattern for one in (*values, *keywords) for pattern in read_by(one, file, lookup))
        case ast.JoinedStr(parts):
            yield from _in_template(parts, file, lookup, to_run)
        case ast.Dict(keys, values):
            for key, item in zip(keys, values, strict=True):
                yield from read_by(key, file, lookup) if key and getattr(key, "value", None) not in TOPS else ()
                yield from read_by(item, file, lookup, to_run=getattr(key, "value", None) in _PLACES_TO_RUN)
        case ast.arguments(positional, args, _, keywords, keyword_defaults, _, defaults):
            given = [
                *zip(reversed(positional + args), reversed(defaults), strict=False),
                *zip(keywords, keyword_defaults, strict=True),
            ]
            for arg, default in given:
                yield from read_by(default, file, lookup, to_run=arg.arg in _PLACES_TO_RUN) if default else ()
        case _:
            to_run |= isinstance(node, ast.Compare) or _receiver(node) in _PLACES_TO_RUN
            for child in ast.iter_child_nodes(node):
                if not (_is_base_of_relative_path(node, child) and value(child, file, lookup) == "."):
                    yield from read_by(child, file, lookup, to_run=to_run)


def _starts_all_tests(words: list[ast.expr], keywords: list[ast.keyword], file: str, lookup: Lookup) -> bool:
    """Whether a call starts pytest in the root with nothing but options."""
    if not any(one.arg == "cwd" and value(one.value, file, lookup) == "." for one in keywords):
        return False
    texts = [getattr(one, "value", None) for word in words for one in getattr(word, "elts", [word])]
    return "pytest" in texts and all(str(text).startswith("-") for text in texts[texts.index("pytest") + 1 :])


def _receiver(node: ast.AST) -> str | None:
    match node:
        case ast.Call(_, [ast.Constant("PYTHONPATH" as name), _]) | ast.Assign(
            [ast.Subscript(_, ast.Constant(str(name)))]
        ):
            return name
        case ast.keyword(name) | ast.Call(ast.Name(name) | ast.Attribute(_, name)):
            return name
    return None


def _is_base_of_relative_path(node: ast.AST, child: ast.AST) -> bool:
    return isinstance(node, ast.Call) and getattr(node.func, "attr", "") == "relative_to" and child in node.args


def _texts(parts: list[ast.expr]) -> list[str]:
    """In an f-string, each field may be any text."""
    return [str(part.value) if isinstance(part, ast.Constant) else "*" for part in parts]


def _in_template(parts: list[ast.expr], file: str, lookup: Lookup, to_run: bool) -> Iterator[str]:
    texts = _texts(parts)
    for part, after in zip(parts, [*texts[1:], ""], strict=True):
        if isinstance(part, ast.FormattedValue):
            is_continued = re.match(r"/[\w.]", after) is not None  # f"{ROOT}/docs/a.md": the text names the file
            yield from read_by(part.value, file, lookup, to_run=to_run or is_continued)
    yield from _named_in("".join(texts))


def _named_in(text: str) -> Iterator[str]:
    if _READ_ALL.search(text):
        yield EVERYTHING
    if text in TOPS and text != "scripts":  # a common word, and only single scripts are run
        yield text
    yield from (path.rstrip("/.") for path in _PATH.findall(text))
    modules = _MODULE.findall(_FROM_IMPORT.sub(r"\1.\2", text))
    yield from (module.rstrip(".").replace(".", "/") for module in modules)
    for name in _FILE.findall(text):
        yield from (f"*{name}",) if name.startswith((".", "*")) else (name, f"*/{name}")
