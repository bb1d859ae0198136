"""Generates docs/reference/api.md from the signatures and docstrings of the public names.

A module is public if `pg_supervisor` has it too. Its public names are those of `__all__`, or without that all which it
defines. The page also has the types that these take and return, wherever they are defined.

Always true: signatures and docstrings are read from the source, so the page is the same on every Python.
"""

import re
import textwrap
from collections.abc import Iterator
from copy import copy
from functools import cache
from typing import Final

import griffe
from griffe import Attribute, Class, Function, Module, Object, ParameterKind, TypeAlias

from manual.pages import ROOT, anchor
from manual.reference import markdown
from supervisor.core.control.selection import CONDITIONS

_INTRODUCTION: Final = """\
This page describes every public class and function. If you are new to the API, start with [`handler`](#handler),
[`workflow`](#workflow), [`Job`](#class-job), [`enqueue`](#enqueue) and [`JobOptions`](#class-joboptions), or read the
[guides](../index.md).

A function that takes a connection accepts both synchronous and async connections. With an async connection, await the
call. The signatures on this page show the synchronous form.

Every module can also be imported from `pg_supervisor` instead of `supervisor`."""
_OTHER_TYPES: Final = "Argument and return types"
_PROTOCOL_METHODS: Final = {"__call__", "__enter__", "__aenter__", "__iter__", "__aiter__", "__await__"}
_SECTION: Final = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:(?: .*)?(?:\n|$))+)", re.MULTILINE)
_WIDTH: Final = 88
_WITHOUT_MEMBERS: Final = ("Settings", "AsyncJob", "SyncJob")

#: What public calls take or return, although no public module exports it.
_TYPES: Final = {
    "core.model.connections": "UserConn",
    "service.attached.application": "ApplicationService",
    "core.control.children": "ChildCounts ChildWait",
    "core.control.correction": "Corrected",
    "core.control.jobs": "Deleted Rescheduled",
    "core.control.reading": "ErrorInfo StepInfo",
    "core.control.selection": "JobFilter",
    "core.control.workflow_summary": "StepSummary VersionSummary",
    "core.model.bound_handler": "BoundHandler",
    "core.model.forecast": "Range",
    "core.model.run_services": "JobTransaction",
    "core.model.options": "DeclaredOptions EnqueueOptions JobOptions",
    "core.features.stacks.model": "Stack StackFrame",
    "core.model.streams": "StreamWriter",
}
#: Members that only this package or a framework uses. The page names them, and says no more.
_NOT_FOR_PROGRAMS: Final = {
    "Alike": "document",
    "Backend": "task_class supports_defer supports_async_task supports_get_result supports_priority",
    "Backoff": "upper varied",
    "Cron": "names_zone",
    "Ended": "kept_steps",
    "Handler": "own_kill_after more signature arguments returns entries follow_up model settled declared for_service"
    " encode bind compensations",
    "Job": "services",
    "JobDurability": "engine_spec in_durable_context wrap_run has_wrap_run_event_stream wrap_run_event_stream"
    " durable_sleep external_event_waiter get_default_conversation_id get_durable_operation_backend",
    "NewEvent": "payload_json headers_json event_id_text with_headers element",
    "NewJob": "payload_json headers_json run_at_text delay_s timeout_s more as_given memo plain decided with_headers"
    " inheriting with_header with_payload keys with_keys filled sealed element element_head chosen",
    "RehearsalFailed": "exit_code",
    "SupervisorIntegration": "identifier setup_once",
}
#: Classes whose attributes are described in another one.
_DESCRIBED_IN: Final = dict.fromkeys(
    ("DeclaredOptions", "ScheduledOptions", "JobFields"), "core.model.options.JobOptions"
)


@cache
def _package() -> Module:
    loaded = griffe.load("supervisor", search_paths=[ROOT], allow_inspection=False)
    assert isinstance(loaded, Module)
    return loaded


@cache
def public() -> dict[str, dict[str, Object]]:
    """The public names, by module."""
    package = _package()
    names = sorted([path.stem for path in (ROOT / "pg_supervisor").glob("[a-z]*.py")] + ["testing.pytest"])
    modules = {"supervisor": package["public"]} | {f"supervisor.{name}": package[name] for name in names}
    return {path: dict(_exported(module)) for path, module in modules.items()}


def _exported(module: Module) -> Iterator[tuple[str, Object]]:
    own = [name for name, member in module.members.items() if not member.is_alias and not name.startswith("_")]
    for name in sorted(map(str, module.exports or own), key=lambda name: (name.lower(), name)):
        found = _resolved(module.members[name])
        if found.is_module and name in found.members:  # a function that has the name of its file
            found = _resolved(found.members[name])
        if not found.is_module:
            yield name, found


def _resolved(member: Object | griffe.Alias) -> Object:
    return member.final_target if isinstance(member, griffe.Alias) else member


def _ours(name: griffe.ExprName) -> Object | None:
    """What *name* means, if this package defines it."""
    first, _, rest = name.canonical_path.partition(".")
    try:
        return _resolved(_package()[rest]) if first == "supervisor" and rest else None
    except KeyError, griffe.AliasResolutionError:  # a parameter, or a name of another package that is handed on
        return None


def members(of: Object) -> list[Object]:
    """The methods and attributes of a class that programs use, with those from its bases in this package.

    Left out are the arguments that its docstring describes, what an error inherits from a public one, and the fields
    of the settings, which have their own page. Only Celery calls the members of its transport and backend. The typed
    views of `Job` have the members of `Job`.
    """
    if not isinstance(of, Class) or of.name in _WITHOUT_MEMBERS or of.path.startswith("supervisor.celery."):
        return []
    listed = _homes().keys()
    elsewhere = {one.path for base in of.mro() if base.path in listed and _is_error(of) for one in (base, *base.mro())}
    found = {
        name: _resolved(member)
        for one in reversed([of, *of.mro()])
        if one.path not in elsewhere
        for name, member in one.members.items()
        if not member.is_alias and (not name.startswith("_") or (name in _PROTOCOL_METHODS and member.docstring))
    }
    left_out = {"args", "model_config", *_NOT_FOR_PROGRAMS.get(of.name, "").split(), *_listed_in(of, "Args")}
    return [one for name, one in found.items() if name not in left_out]


def _is_error(one: Class) -> bool:
    return any(base.name == "SupervisorError" for base in one.mro())


def other_types() -> dict[str, Object]:
    """The types of _TYPES, by name."""
    found = {name: _package()[f"{module}.{name}"] for module, names in _TYPES.items() for name in names.split()}
    return {name: _resolved(found[name]) for name in sorted(found)}


def _is_type_alias(one: Attribute | TypeAlias) -> bool:
    return bool(re.fullmatch(r"(?:[A-Z][a-z]+)+", one.name)) and not str(one.value).startswith("TypeVar(")


def _names_in(one: Object) -> Iterator[griffe.ExprName]:
    expressions: list[object] = []
    if isinstance(one, Function):
        shown = _shown(one)
        expressions = [shown.returns, *(parameter.annotation for parameter in shown.parameters)]
    elif isinstance(one, TypeAlias):
        expressions = [one.value]
    elif isinstance(one, Attribute):
        expressions = [one.value if _is_type_alias(one) else one.annotation]
    for expression in expressions:
        if isinstance(expression, griffe.Expr):
            yield from (part for part in expression.iterate(flat=True) if isinstance(part, griffe.ExprName))


def _shown(function: Function) -> Function:
    """The signature to show: the sync one of a function that also takes async connections."""
    if any(str(one.value) == "sync_or_async" for one in function.decorators):
        return _sync_form(function)
    first = (function.overloads or [function])[0]
    takes_connection = any(parameter.name == "conn" for parameter in first.parameters)
    same = [one.name for one in first.parameters] == [one.name for one in function.parameters]
    return first if takes_connection and same else function


def _sync_form(function: Function) -> Function:
    """A copy of *function* without `AsyncUserConn` and `Coroutine` in its signature."""
    shown, (conn, *others) = copy(function), map(copy, function.parameters)
    conn.annotation = _without(conn.annotation, "AsyncUserConn")
    shown.parameters = griffe.Parameters(conn, *others)
    shown.returns = _without(function.returns, "Coroutine[")
    return shown


def _without(union: str | griffe.Expr | None, prefix: str) -> str | griffe.Expr | None:
    """The annotation *union* without the members that start with *prefix*."""
    if not isinstance(union, griffe.ExprBinOp):
        return None if str(union).startswith(prefix) else union
    left, right = _without(union.left, prefix), _without(union.right, prefix)
    return griffe.ExprBinOp(left, "|", right) if left and right else left or right


def described(one: Object) -> str:
    """The docstring of *one*. For an attribute also the comment above it, or its line in the docstring of its class."""
    if one.docstring:
        return one.docstring.value
    if isinstance(one, Attribute) and one.lineno and one.parent:
        above = "\n".join(one.module.lines[: one.lineno - 1])
        if comment := re.search(r"(?:\n *#: .*)+\Z", above):
            return re.sub(r"\n *#: ", " ", comment[0]).strip()
        if one.parent.name == "JobFilter":  # its texts are in its annotations, and some of them are computed
            return CONDITIONS[one.name].help
        owner = _package()[_DESCRIBED_IN[one.parent.name]] if one.parent.name in _DESCRIBED_IN else one.parent
        return _listed_in(owner, "Attributes").get(one.name, "")
    return ""


def _listed_in(owner: Object, section: str) -> dict[str, str]:
    text = owner.docstring.value if owner.docstring and owner.is_class else ""
    entries = [entry for title, body in _SECTION.findall(text) if title == section for entry in _entries(body)]
    return {name: text for names, text in entries for name in names.split(", ")}


def undocumented() -> list[str]:
    """The paths of what is on the page and has no description."""
    listed = [one for names in [*public().values(), other_types()] for one in names.values()]
    every = listed + [member for one in listed for member in members(one)]
    return sorted({one.path for one in every if not described(one)})


def _entries(body: str) -> list[tuple[str, str]]:
    """The names and texts in a section of a docstring. A line that has no name gets an empty one."""
    entries = re.split(r"\n(?=\S)", textwrap.dedent(body).strip())
    found = [re.fullmatch(r"(?:([\w*.]+(?:, [\w*.]+)*):\s)?(.*)", entry, re.DOTALL) for entry in entries]
    return [(one[1] or "", one[2]) for one in found if one]


def _text(one: Object) -> list[str]:
    made = []
    before, *rest = _SECTION.split(described(one))
    made += markdown.paragraphs(before, "python")
    for title, body, after in zip(rest[::3], rest[1::3], rest[2::3], strict=True):
        if title in ("Returns", "Yields"):
            made.append(f"**{title}:** {markdown.inline(body)}")
        elif title != "Attributes":  # those are listed with their types
            items = [f"{_names(names)}{markdown.inline(text)}" for names, text in _entries(body)]
            made += [f"**{'Arguments' if title == 'Args' else title}:**", markdown.bullets(items)]
        made += markdown.paragraphs(after, "python")
    return made


def _names(names: str) -> str:
    return ", ".join(_linked(name) for name in names.split(", ")) + ": " if names else ""


@cache
def _homes() -> dict[str, tuple[str, Object]]:
    """The heading of each name, by the path of its definition. If several modules export it, the first one has it."""
    homes: dict[str, tuple[str, Object]] = {}
    for module, names in [*public().items(), ("supervisor", other_types())]:
        for name, one in names.items():
            short = f"{module}.{name}".removeprefix("supervisor.")
            heading = f"class `{short}`" if one.is_class else f"`{short}()`" if one.is_function else f"`{short}`"
            homes.setdefault(one.path, (heading, one))
    return homes


def _link(name: str, one: Object) -> str:
    return f"[`{name}`](#{anchor(_homes()[one.path][0])})"


def _linked(name: str) -> str:
    """*name* as code; a link if it is a class on this page."""
    classes = [one for _, one in _homes().values() if one.name == name and one.is_class]
    return _link(name, classes[0]) if classes else f"`{name}`"


def _source(expression: object) -> str:
    """An annotation or a value as it is written, with values in place of constants and short aliases of types."""
    if isinstance(expression, griffe.ExprSubscript) and str(expression.left) == "Annotated":
        return _source(expression.slice.elements[0])  # type: ignore[union-attr]
    parts = expression.iterate(flat=True) if isinstance(expression, griffe.Expr) else [expression]
    text = "".join(map(_spelled_out, parts))
    return text if '"' in text else text.replace("'", '"')


def _spelled_out(part: object) -> str:
    named = _ours(part) if isinstance(part, griffe.ExprName) else None
    if isinstance(named, Attribute | TypeAlias) and named.path not in _homes():
        if _is_type_alias(named):
            return _source(named.value).strip('"').replace('"', "'")
        value = re.fullmatch(r"(?:Usual\w+\()?('[^']*'|[\d._]+)\)?", str(named.value))
        if named.name.isupper() and value:
            return value[1]
    return str(part)


def _signature(name: str, function: Function, *, of_class: bool = False) -> str:
    shown = _shown(function)
    parameters: list[str] = []
    kinds = [one.kind for one in shown.parameters]
    for place, one in enumerate(shown.parameters):
        if one.name in ("self", "cls") or one.name.startswith("_"):
            continue
        stars = {ParameterKind.var_positional: "*", ParameterKind.var_keyword: "**"}.get(one.kind, "")
        if one.kind is ParameterKind.keyword_only and not any(text.startswith("*") for text in parameters):
            parameters.append("*")
        annotation = f": {_source(one.annotation)}" if one.annotation else ""
        default = f" = {_source(one.default)}" if one.default is not None and not stars else ""
        parameters.append(f"{stars}{one.name}{annotation}{default}")
        if one.kind is ParameterKind.positional_only and one.kind not in kinds[place + 1 :]:
            parameters.append("/")
    start = "" if of_class else "async def " if "async" in shown.labels else "def "
    end = f" -> {_source(shown.returns)}" if shown.returns and not of_class else ""
    line = f"{start}{name}({', '.join(parameters)}){end}"
    if len(line) > _WIDTH:
        line = f"{start}{name}(\n" + "".join(f"    {text},\n" for text in parameters) + f"){end}"
    wrappers = [
        str(one.value) for one in function.decorators if re.search("contextmanager|classmethod", str(one.value))
    ]
    return markdown.code("python", "".join(f"@{wrapper}\n" for wrapper in wrappers) + line)


def _types_in(one: Object) -> str:
    """Links to the types that a signature names: a code block cannot have links."""
    named = {found.name: found for name in _names_in(one) if (found := _ours(name)) and found.path in _homes()}
    return "Types: " + ", ".join(_link(name, found) for name, found in named.items()) + "." if named else ""


def _entry(one: Object) -> Iterator[str]:
    yield f"### {_homes()[one.path][0]}"
    if isinstance(one, Function):
        yield from (_signature(one.name, one), *_text(one), _types_in(one))
    elif isinstance(one, Attribute | TypeAlias):
        if isinstance(one.value, str) or _is_type_alias(one):
            yield "" if one.name == "VERSION" else markdown.code("python", f"{one.name} = {_source(one.value)}")
        yield from (*_text(one), _types_in(one))
    elif isinstance(one, Class):
        yield from _class(one)


def _class(one: Class) -> Iterator[str]:
    made_by = one.all_members.get("__init__")
    if made_by and isinstance(made_by := _resolved(made_by), Function) and _is_made_by_programs(one):
        yield _signature(one.name, made_by, of_class=True)
    yield from _text(one)
    bases = [str(base) for owner in (one, *(b for b in one.mro() if b.name[0] == "_")) for base in owner.bases]
    if bases := [base for base in bases if not base.startswith(("_", "Generic", "Protocol"))]:
        yield "Bases: " + ", ".join(map(_linked, bases)) + "."
    yield from _attributes([member for member in members(one) if isinstance(member, Attribute)])
    if internal := [name for name in _NOT_FOR_PROGRAMS.get(one.name, "").split() if name in one.all_members]:
        yield "Internal members, which you should not use: " + ", ".join(f"`{name}`" for name in internal) + "."
    for method in members(one):
        if isinstance(method, Function):
            yield f"#### `{one.name}.{method.name}()`"
            yield from (_signature(method.name, method), *_text(method), _types_in(method))


def _is_made_by_programs(one: Class) -> bool:
    return not _is_error(one) and one.name not in {"Handler", "Settings", *other_types()}


def _attributes(attributes: list[Attribute]) -> Iterator[str]:
    """A list of attributes. Those that have one description share a line."""
    lines: dict[str, list[str]] = {}
    for one in attributes:
        annotation = f" (`{_source(one.annotation)}`)" if one.annotation else ""
        lines.setdefault(described(one), []).append(f"**`{one.name}`**{annotation}")
    if lines:
        yield "**Attributes:**"
        yield markdown.bullets(f"{', '.join(names)}: {markdown.inline(text)}" for text, names in lines.items())


def document() -> str:
    """The text of docs/reference/api.md."""
    sections = {f"`{module}`": names for module, names in public().items()} | {_OTHER_TYPES: other_types()}
    rows = [
        (f"[{title}](#{anchor(title)})", ", ".join(_link(name, one) for name, one in names.items()))
        for title, names in sections.items()
    ]
    parts = [_INTRODUCTION, markdown.table(("module", "names"), rows)]
    written: set[str] = set()
    for title, names in sections.items():
        parts += [f"## {title}", _summary(title.strip("`"))]
        if elsewhere := [_link(name, one) for name, one in names.items() if one.path in written]:
            parts.append(f"This module also exports {', '.join(elsewhere)}.")
        parts += [part for one in names.values() if one.path not in written for part in _entry(one)]
        written |= {one.path for one in names.values()}
    return markdown.page("Python API", "the docstrings", parts)


def _summary(module: str) -> str:
    if module == _OTHER_TYPES:
        return (
            "These types appear in the signatures above. You receive or pass their values, and do not need to import "
            "them."
        )
    found = _package() if module == "supervisor" else _package()[module.removeprefix("supervisor.")]
    return markdown.inline(described(found).partition("\n\n")[0])
