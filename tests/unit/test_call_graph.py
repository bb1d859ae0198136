"""The grants of SQL functions follow from their entry points and their calls."""

from supervisor.core.db.schema import call_graph, function_files
from supervisor.core.db.schema.rights import FUNCTIONS

TRIGGERS = {"job_enqueued", "outbox_added", "set_part", "store_bounds"}
NOT_FOR_THE_FOUR_ROLES = {"debezium_beat", "use_debezium", "use_relay"}


def function(name: str, body: str, options: str = "") -> tuple[str, str]:
    return name, f"create or replace function {{schema}}.{name}() returns void {options} as $fn$ {body} $fn$;"


def test_a_role_needs_what_its_entry_points_call_on_its_behalf() -> None:
    functions = call_graph.parse(
        [
            function("entry", "select {schema}.helper(); -- {schema}.unused()\n insert into {schema}.job(id)"),
            function("helper", "select {schema}.entry(), {schema}.definer()"),
            function("definer", "select {schema}.private()", "security definer"),
            function("private", ""),
            function("unused", ""),
        ]
    )
    assert call_graph.functions_needed_by(["entry"], functions) == {"entry", "helper", "definer"}


def test_no_entry_point_is_forgotten() -> None:
    """A function that no other function calls must be listed in the rights.toml of its folder, or above."""
    functions = call_graph.parse(function_files.in_order())
    called = {name for one in functions for name in one.calls - {one.name}}
    current = {one.name for one in functions if "previous" not in one.file}  # the others have callers in old releases
    assert {name for name in current - called if not FUNCTIONS[name]} == TRIGGERS | NOT_FOR_THE_FOUR_ROLES
