"""Generates the statement that calls an SQL function, from the function's own definition.

    the definition    {schema}.reap(p_at timestamptz, p_gone bigint[]) returns table (id bigint, name text)
    the statement     select id, name from {schema}.reap(%(at)s::timestamptz, %(gone)s::bigint[])

An argument has the name of its parameter, without the prefix `p_`. An interval is given in seconds: `keep_s` for
`p_keep`. The caller passes every argument, including those that have a default.

Always true: every argument is cast and every result column is named. So the statement means the same with every
driver, and it still works when a later release adds a parameter with a default, an overload or a column.

Elsewhere: reading the files, and choosing between a written statement and a function (statements.py).
"""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

_DEFINITION: Final = re.compile(r"create or replace function \{schema\}\.(\w+)\(([^$]*)\$")
_COMMENT_OR_STRING: Final = re.compile(r"--.*|'[^']*'")
#: Matches the parameters and, if there are any, the columns of `returns table`.
_LISTS: Final = re.compile(r"(.*?)\)\s*(?:returns\s+table\s*\((.*?)\)|returns\s|language\s)", re.DOTALL)
_DECLARATION: Final = re.compile(r"(?:^|,)\s*(out\s+)?(\w+)\s+(double precision|[\w{}.]+)(\[\])?")


class SqlSignature(NamedTuple):
    """One overload of a function.

    Attributes:
        parameters: The type of each input parameter by its name, in order.
        columns: The names of the result columns. Empty if the function declares none.
    """

    function: str
    parameters: dict[str, str]
    columns: list[str]

    def statement(self) -> str:
        """The statement that calls the function. It still has the placeholder for the schema."""
        arguments = ", ".join(_argument(name, type_) for name, type_ in self.parameters.items())
        call = f"{{schema}}.{self.function}({arguments})"
        return f"select {', '.join(self.columns)} from {call}" if self.columns else f"select {call}"


def find_raw_signatures(script: str) -> Iterator[tuple[str, str]]:
    """The name of each function that *script* defines, with the unparsed text between its name and its body."""
    return ((match[1], match[2]) for match in _DEFINITION.finditer(script))


def parse(function: str, head: str) -> SqlSignature:
    """The signature in a *head* that `find_raw_signatures` has found."""
    lists = _LISTS.match(_COMMENT_OR_STRING.sub("", head))
    if lists is None:
        raise RuntimeError(f"cannot parse the signature of the SQL function {function}")
    signature = SqlSignature(function, {}, [name for _, name, _, _ in _DECLARATION.findall(lists[2] or "")])
    for out, name, type_, brackets in _DECLARATION.findall(lists[1]):
        if out:
            signature.columns.append(name)
        else:
            # The adapters recognize casts only to types whose name is one word.
            signature.parameters[name] = type_.replace("double precision", "float8") + brackets
    return signature


def _argument(parameter: str, type_: str) -> str:
    name = parameter.removeprefix("p_")
    return f"make_interval(secs => %({name}_s)s::float8)" if type_ == "interval" else f"%({name})s::{type_}"
