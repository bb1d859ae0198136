"""The tests of earlier releases that must fail, that are not run, or that need an edit, each with its reason.

Each key begins with the releases to which it applies: "56" stands for 0.5.0 and 0.6.0. The beginning of a test's id
follows, in which `pg18` stands for all versions of PostgreSQL.

The tests in CORRECTED, ADDED, WORDING and INTERNAL are run. If all tests of an entry pass, `make released` fails.
"""

CORRECTED = {
    **dict.fromkeys(
        (
            "5 follow_ups/test_compensation.py::test_a_step_that_was_renamed_is_not_skipped",
            "5 follow_ups/test_compensation.py::test_a_workflow_resumes_without_a_refund_if_its_dead_compensation",
        ),
        "a replay that did not match its recorded steps was compensated without a decision",
    ),
}
"""These expect a wrong result."""

ADDED = {
    "6 upgrade/test_stored.py::test_a_custom_role_gets_the_functions_that_its_clients_call": "previews call one more",
    "56 doctor/test_command.py::test_the_page_names_every_check": "there are more checks",
    "5 db/test_roles.py::test_the_page_gives_a_role_to_every_command": "there are more commands",
    "5 e2e/test_cli.py::test_version_completion_and_typing_errors": "there is a further command, `jobs compensate`",
    "5 durable/test_workflow.py::test_a_result_that_would_change_its_type_stops_only_a_workflow"
    "[pg18-value6": "a StrEnum is converted to str",
    "5 durable/test_workflow.py::test_a_result_that_would_change_its_type_stops_only_a_workflow"
    "[pg18-value7": "a defaultdict is converted to a dict",
}
"""These expect that something is missing or refused."""

WORDING = {
    **dict.fromkeys(
        (
            "5 dashboard/test_timeline.py::test_ten_jobs_tell_their_stories",
            "5 e2e/test_tutorial.py::test_a_newcomer_builds_the_shop",
        ),
        "a job's page shows its steps above the timeline, and no longer in it",
    ),
}
"""These expect the words of a text for people."""

INTERNAL = {
    "56 e2e/test_install.py::test_an_installation_is_whole_and_gets_extras_without_its_source[pg18-uv-git": '"git"',
}
"""These depend on internals in a way that usage.py cannot see. The value is the text in the test's file that does."""

NOT_RUN = {
    **dict.fromkeys(
        ("56 bench/", "56 unit/test_bench_", "56 e2e/test_bench.py"), ("it tests the release's benchmarks", "bench")
    ),
    "56 deploy/": ("it tests the release's deployment files", "deploy"),
    "56 manual/": ("it tests the release's manual", "docs"),
    "56 pictures/": ("it tests the pictures of the release's manual", "pictures"),
    "56 chaos/": ("it tests the release's chaos run", "tests.chaos"),
    "56 mixer/": ("it tests the release's mixer", "tests.mixer"),
    "56 process/test_head_start.py::test_the_imports_before": ("it counts the release's modules", "<= budget"),
    "56 costs/": ("it tests the release's cost budgets", "budgets"),
    "56 durable/test_random_programs.py::test_programs_find_the_faults": ("it runs the code of 0.2.0", "--previous"),
    "56 faults/test_pooled_sessions.py::test_only_modules_that": ("it checks the source", "FOR_A_SESSION.search"),
    "56 upgrade/test_compatibility.py::test_the_manual_has": ("it tests the release's manual", "docs/"),
    "56 upgrade/test_compatibility.py::test_the_changelog_asks": ("it tests the release's changelog", "CHANGELOG.md"),
    "56 upgrade/test_rolling.py": ("it tests the upgrades to that release", "releases"),
    "56 upgrade/test_under_load.py": ("it tests the upgrades to that release", "releases"),
    "56 unit/test_circles.py": ("it checks the source", "grimp"),
    "56 unit/test_names.py": ("it checks the source", 'rglob("*.py")'),
    "56 unit/test_contributor_guides.py": ("it checks the release's guides", "CONTRIBUTING.md"),
    "56 unit/test_released_selection.py": ("it checks the test suite", "tests.released"),
    "56 upgrade/test_released_share.py": ("it checks the test suite", "tests.released"),
    "5 unit/test_quick.py": ("it checks the test suite", "quick.txt"),
    "56 unit/test_typing.py::test_what_pyright": ("it checks the test suite", "pyright"),
    "56 django/test_releases.py": ("it runs all tests of a folder, also those of internals", "pytest"),
    "56 e2e/test_install.py::test_the_wheel_has_every": ("it checks the files that git tracks", '"git", "ls-files"'),
    "56 e2e/test_install.py::test_no_text_sends_users": ("it checks the files that git tracks", '"git", "grep"'),
    "56 unit/test_settings.py::test_the_page_of_settings_is": ("it tests the release's manual", "settings.md"),
}
"""Folders, files and tests that are not run: the reason, and a text in their source that confirms it."""

EDITS = {
    # The filter now offers every kind, so it must look among the links of the list.
    "56 django/test_admin.py": ('"mail.other" not in text', '"mail.other</a>" not in text'),
    # It joins two internal tables, which now both have that column.
    "56 celery/test_sending.py": ("priority from supervisor.job join", "job.priority from supervisor.job join"),
    # The package is a link here. Without this edit, each command that starts another would import everything again.
    "56 support/warm/forks.py": ("__path__[0]).resolve().parent", "__path__[0]).parent.resolve()"),
    # It compares an upgraded database with a new one, including the record of which release ran each migration.
    "56 db/test_schema_script.py": (
        '"select version, name, functions, functions_by, roles from supervisor.migration order by version"',
        '"select version, name, roles, case when version = max(version) over () then (functions, functions_by) end "'
        '"from supervisor.migration order by version"',
    ),
    # It relies on a wrong result: a supervisor that has t.noop without the schedule fired the removed schedule.
    "5 doctor/test_cron.py": (
        '"t.noop", cron="* * * * * *"), kinds=("t.noop",)',
        '"t.other", cron="* * * * * *"), kinds=("t.other",)',
    ),
    # It waits for an internal row to expire, which now happens at the exit. So the next tick may not be due yet.
    "5 cron/test_service.py": (
        'assert stored(db, "k", "next_at") < now(db)',
        """db.wait_for("select next_at < now() from supervisor.schedule where name = 'k'", True)""",
    ),
    # These three look for jobs only in regular workers. After a kill, jobs also run in extra workers.
    "5 durable/test_streams_service.py": (
        "running.workers().get(",
        '({one["slot"]: one["pid"] for one in running.events("extra_worker.started")} | running.workers()).get(',
    ),
    "5 observe/test_recycles.py": (
        '"worker.started")) - WORKERS',
        '"worker.started") + one.events("worker.exited", role="quarantine", caused="recycle")) - WORKERS',
    ),
    "5 process/test_kills.py": (
        'last = "select count(*) > 0 from effects where pid = %s"',
        """regular = [event["pid"] for event in one.events("worker.ready")]
    took_over = f"from effects where (pid = %s or pid <> all(array{regular})) and at > to_timestamp(%s)"
    last = "select count(*) > 0 " + took_over""",
        "[one.workers()[slot]])",
        "[one.workers()[slot], time.time()])",
        "if successor in first:",
        'if began := db.value("select extract(epoch from min(at))::float8 " + took_over, [successor, at]):',
        "first[successor] - at",
        "began - at",
    ),
    # Its baseline lacks the series that come from the next reading of the tables, and there are more of those now.
    "5 observe/test_labels.py": (
        "before = one.get(",
        """wait_slowly(lambda: one.metric("supervisor_failed_jobs", status="dead") > 0, 90, "failures are shown")
    before = one.get(""",
    ),
    # Two cases quote a page that has moved. rewordings.json would need its whole path, which no file may name.
    "5 process/test_traces.py": (
        'traces.md"),\n        (f"{TRACED}:missing"',
        'logs.md#traces"),\n        (f"{TRACED}:missing"',
        'traces.md"),\n        ("no_such_module',
        'logs.md#traces"),\n        ("no_such_module',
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
    return {f"tests/{name}": value for releases, name, value in rows if release.split(".")[1] in releases}


def expected_failures(release: str) -> dict[str, str]:
    """The reason for each entry that applies to *release*."""
    internal = {key: f"it depends on the internal `{text}`" for key, text in INTERNAL.items()}
    return of_release(release, CORRECTED | ADDED | WORDING | internal)


def matches(entry: str, test_id: str) -> bool:
    return test_id.replace("pg15", "pg18").replace("pg16", "pg18").startswith(entry)
