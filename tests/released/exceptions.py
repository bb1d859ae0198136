"""The tests of earlier releases that must fail, that are not run, or that need an edit, each with its reason.

Each key begins with the releases to which it applies: "8,9" stands for 0.8.0 and 0.9.0. The beginning of a test's id
follows, in which `pg18` stands for all versions of PostgreSQL.

The tests in CORRECTED, ADDED, WORDING and INTERNAL are run. If all tests of an entry pass, `make released` fails.
"""

CORRECTED = {}
"""These expect a wrong result."""

ADDED = {
    "8 django/test_tasks.py::test_settings_of_a_task_become": "a declared timeout adds an internal header",
    "8,9 doctor/test_command.py::test_the_page_names_every_check": "the check `served` is new",
    "8,9 process/test_settings.py::test_at_each_end_of_its_range": "it lists all settings, and exclude_queues is new",
    "8,9 unit/test_settings.py::test_every_list_is_taken": "it lists all lists, and exclude_queues is new",
}
"""These expect that something is missing or refused."""

WORDING = {}
"""These expect the words of a text for people."""

INTERNAL = {
    # It needs the OpenTelemetry SDK to pass on the errors of a processor, which that has stopped doing in 1.46.
    "8 process/test_traces.py::test_a_broken_processor_harms_no_job": "traces.broken",
    "8,9 e2e/test_install.py::test_an_installation_is_whole_and_gets_extras_without_its_source[pg18-uv-git": '"git"',
}
"""These depend on internals in a way that usage.py cannot see. The value is the text in the test's file that does."""

NOT_RUN = {
    **dict.fromkeys(
        ("8,9 bench/", "8,9 unit/test_bench_", "8,9 e2e/test_bench.py"), ("it tests the release's benchmarks", "bench")
    ),
    "8,9 deploy/": ("it tests the release's deployment files", "deploy"),
    **dict.fromkeys(
        ("8,9 manual/test_pages", "8,9 manual/test_re", "8,9 manual/test_site"),
        ("it tests the release's manual", "manual"),
    ),
    "8,9 pictures/": ("it tests the pictures of the release's manual", "pictures"),
    "8,9 chaos/": ("it tests the release's chaos run", "tests.chaos"),
    "8,9 mixer/": ("it tests the release's mixer", "tests.mixer"),
    "8,9 process/test_head_start.py::test_the_imports_before": ("it counts the release's modules", "<= budget"),
    "8,9 costs/": ("it tests the release's cost budgets", "budgets"),
    "8,9 durable/test_random_programs.py::test_programs_find_the_faults": ("it runs the code of 0.2.0", "--previous"),
    "8,9 faults/test_pooled_sessions.py::test_only_modules_that": ("it checks the source", "FOR_A_SESSION.search"),
    "8,9 upgrade/test_compatibility.py::test_the_manual_has": ("it tests the release's manual", "docs/"),
    "8,9 upgrade/test_compatibility.py::test_the_changelog_asks": ("it tests the release's changelog", "CHANGELOG.md"),
    "8,9 upgrade/test_events.py": ("it tests the upgrades to that release", "releases"),
    "8,9 unit/test_selection.py": ("it checks the test suite", "quick.txt"),
    "8,9 upgrade/test_rolling.py": ("it tests the upgrades to that release", "releases"),
    "8,9 upgrade/test_under_load.py": ("it tests the upgrades to that release", "releases"),
    "8,9 unit/test_circles.py": ("it checks the source", "grimp"),
    "8,9 unit/test_names.py": ("it checks the source", 'rglob("*.py")'),
    "8,9 unit/test_contributor_guides.py": ("it checks the release's guides", "CONTRIBUTING.md"),
    "8,9 unit/test_released_selection.py": ("it checks the test suite", "tests.released"),
    "8,9 upgrade/test_released_share.py": ("it checks the test suite", "tests.released"),
    "8,9 unit/test_typing.py::test_what_pyright": ("it checks the test suite", "pyright"),
    "8,9 django/test_releases.py": ("it runs all tests of a folder, also those of internals", "pytest"),
    "8,9 e2e/test_install.py::test_the_wheel_has_every": ("it checks the files that git tracks", '"git", "ls-files"'),
    "8,9 e2e/test_install.py::test_no_text_sends_users": ("it checks the files that git tracks", '"git", "grep"'),
    "8,9 unit/test_settings.py::test_the_page_of_settings_is": ("it tests the release's manual", "settings.md"),
}
"""Folders, files and tests that are not run: the reason, and a text in their source that confirms it."""

_FILL_MEMBER = (
    "; insert into supervisor.job_after (parent, child, failed, member)"
    " select r.job_id, d.id, 'gather', r.value::jsonb from supervisor.result r, supervisor.dead_letter d limit 1"
)
EDITS = {
    # It fills each encrypted column by hand, and there is one more.
    "8 e2e/test_encryption_rotation.py": ("set exact = value::json", "set exact = value::json" + _FILL_MEMBER),
    # It enqueues two jobs, and means the first. It failed in its own release too.
    "8 adapters/test_every_connection.py": ("'text' from supervisor.job", "'text' from supervisor.job where id = 1"),
    # The package is a link here. Without this edit, each command that starts another would import everything again.
    "8,9 support/warm/forks.py": ("__path__[0]).resolve().parent", "__path__[0]).parent.resolve()"),
    # It compares an upgraded database with a new one, including the record of which release ran each migration.
    "8,9 db/test_schema_script.py": (
        '"select version, name, functions, functions_by, roles from supervisor.migration order by version"',
        '"select version, name, roles, case when version = max(version) over () then (functions, functions_by) end "'
        '"from supervisor.migration order by version"',
    ),
}
"""What is replaced in a file, so that its tests can run: pairs of the old text and the new one.

An edit may not add, change or remove a setting.
"""

QUOTED_OUTPUT = {
    "without the death: 1": "without the crash: 1",
    "prio  tries  crashes": "prio  attempts  crashes",
    "order.confirm     0    3/3": "order.confirm     0       3/3",
}
"""Reworded output that the manuals of earlier releases quote. Their tests compare those quotations with the product."""


def of_release(release, table):
    """The rows of *table* that apply to *release*, by their paths."""
    rows = ((*key.split(" ", 1), value) for key, value in table.items())
    return {f"tests/{name}": value for releases, name, value in rows if release.split(".")[1] in releases.split(",")}


def expected_failures(release: str) -> dict[str, str]:
    """The reason for each entry that applies to *release*."""
    internal = {key: f"it depends on the internal `{text}`" for key, text in INTERNAL.items()}
    return of_release(release, CORRECTED | ADDED | WORDING | internal)


def matches(entry: str, test_id: str) -> bool:
    return test_id.replace("pg15", "pg18").replace("pg16", "pg18").startswith(entry)
