"""The storage parameters and indexes that the schema should have, read from the migrations themselves.

So there is no second list that could miss a change. The expressions below understand only the style in which the
migrations are written (db/schema/migrations). A test compares the result with a fresh schema.
"""

import re
from dataclasses import dataclass, field
from functools import cache
from typing import Final

from supervisor.core.db.statements import scripts

_TABLE: Final = re.compile(r"create (?:unlogged )?table \{schema\}\.(\w+)\s*(partition of\b)?(.*)", re.DOTALL)
_WITH: Final = re.compile(r"\)\s*with\s*\(([^()]*)\)$", re.DOTALL)
_SET: Final = re.compile(r"alter table \{schema\}\.(\w+)\s+set\s*\(([^()]*)\)", re.DOTALL)
_NEW_KEY: Final = re.compile(r"alter table \{schema\}\.(\w+)\s.*\badd primary key\s*\(([^()]*)\)", re.DOTALL)
_INDEX: Final = re.compile(r"create (unique )?index (concurrently )?(\w+) on \{schema\}\.(\w+)(.*)", re.DOTALL)
_KEY_OF_TABLE: Final = re.compile(r"primary key\s*\(([^()]*)\)")
_KEY_OF_COLUMN: Final = re.compile(r"^\s*(\w+)\s[^,\n]*\bprimary key\b", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ExpectedIndex:
    """An index: its table, and the statement or command that creates it, with the placeholder {schema}."""

    table: str
    create_command: str


@dataclass(slots=True)
class ExpectedSchema:
    """The storage parameters of each table, and each index, by name."""

    options: dict[str, dict[str, str]] = field(default_factory=dict)
    indexes: dict[str, ExpectedIndex] = field(default_factory=dict)


@cache
def load_expected_schema() -> ExpectedSchema:
    """The storage parameters and indexes after all migrations."""
    schema = ExpectedSchema({"migration": {}})
    schema.indexes["migration_pkey"] = _primary_key("migration", "version")
    partitioned = set()
    for _, text in scripts("schema/migrations"):
        for statement in re.sub(r"--[^\n]*", "", text).split(";"):
            statement = statement.strip()
            if table := _TABLE.fullmatch(statement):
                name, partition_of, body = table.groups()
                if "partition by" in body:
                    partitioned.add(name)
                else:
                    options = _WITH.search(statement)
                    schema.options[name] = _parse_options(options[1]) if options else {}
                key = _KEY_OF_TABLE.search(body) or _KEY_OF_COLUMN.search(body)
                if key and not partition_of:
                    schema.indexes[f"{name}_pkey"] = _primary_key(name, key[1])
            elif alteration := _SET.fullmatch(statement):
                schema.options[alteration[1]].update(_parse_options(alteration[2]))
            elif key := _NEW_KEY.match(statement):
                schema.indexes[f"{key[1]}_pkey"] = _primary_key(key[1], key[2])
            elif index := _INDEX.fullmatch(statement):
                unique, is_concurrent, name, table_name, definition = index.groups()
                concurrently = "" if table_name in partitioned else " concurrently"
                create_command = (
                    f"create {unique or ''}index{concurrently} {name} on {{schema}}.{table_name}{definition}"
                )
                schema.indexes[name] = ExpectedIndex(
                    table_name, "supervisor migrate" if is_concurrent else " ".join(create_command.split())
                )
    return schema


def _primary_key(table: str, columns: str) -> ExpectedIndex:
    return ExpectedIndex(table, f"alter table {{schema}}.{table} add primary key ({columns})")


def _parse_options(text: str) -> dict[str, str]:
    pairs = (pair.partition("=") for pair in text.split(","))
    return {name.strip(): value.strip() for name, _, value in pairs}
