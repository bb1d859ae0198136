"""The tests of earlier releases that are left out: a file, or the beginning of a test's id, with the reason."""

INTERNAL = {
    "unit/test_bench_ports.py": "it tests the benchmarks",
    "unit/test_bench_stats.py": "it tests the benchmarks",
    "e2e/test_bench.py": "it tests the benchmarks",
    "unit/test_circles.py": "it judges the source",
    "unit/test_names.py": "it judges the source",
    "unit/test_typing.py": "it lists all public names, and the internal modules of their types",
    "unit/test_metrics.py": "it tests an internal module",
    "unit/test_rest.py": "it tests an internal module",
    "durable/test_programs.py": "its generator drives the engine from inside",
}
"""These import only public names, and yet test nothing that users were offered."""

_STATEMENTS = "its fixtures send the internal statements of that release's service"

EXCEPTIONS = {
    "0.1.0": {
        "db/test_enqueue_sql.py": _STATEMENTS,
        "db/test_enqueue_unique.py": _STATEMENTS,
        "db/test_gate_order.py": _STATEMENTS,
        "db/test_gate_races.py": _STATEMENTS,
        "dashboard/test_gates.py": _STATEMENTS,
        "unit/test_settings.py": "it imports internal names of a public module",
        "unit/test_story.py::test_a_job_with_a_past": "it expects the wording of a sentence for people",
        "testing/test_drain.py::test_an_async_handler_on_a_sync_connection": "what was refused now works",
    },
    "0.2.0": {
        "db/test_gate_order.py": _STATEMENTS,
        "db/test_gate_races.py": _STATEMENTS,
        "db/test_turns.py::test_a_retry_and_a_delayed_job": _STATEMENTS,
        "db/test_turns.py::test_jobs_that_pass_a_gate": _STATEMENTS,
        "db/test_turns.py::test_the_key_is_made_of_arguments": "braces that name no argument were dropped from a key",
        "adapters/test_light.py::test_nothing_is_imported_that_was_not": "the error now names psycopg2 too",
        "db/test_enqueue_options.py::test_a_handlers_limits_go": "a rate above 50 a second is no longer refused",
        "db/test_enqueue_options.py::test_what_is_wrong_is_said_by_name_and_costs_the_transaction_nothing"
        "[pg18-rate_limit is 51": "a rate above 50 a second is no longer refused",
        "testing/test_pydantic_ai.py::TestAgents": "runs side by side shared their steps, so each now stores one more",
    },
    "0.3.0": {},
}


def left_out(release: str) -> list[str]:
    return [f"tests/{name}" for name in INTERNAL | EXCEPTIONS[release]]
