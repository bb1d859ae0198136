"""The tests of earlier releases that must fail, that are not run, or that need an edit, each with its reason.

Each key begins with the releases to which it applies: "12" stands for 0.1.0 and 0.2.0. The beginning of a test's id
follows, in which `pg18` stands for all versions of PostgreSQL.

The tests in CORRECTED, ADDED, WORDING and INTERNAL are run. If all tests of an entry pass, `make released` fails.
"""

CORRECTED = {
    "2 db/test_turns.py::test_the_key_is_made_of_arguments": "braces that name no argument were dropped from a key",
    "1 db/test_gate_races.py::test_nobody_waits_for_a_parents_end_that_is_not_committed"
    "[pg18-swept": "a lost machine made a job dead that need not have run",
    "1 outbox/test_relay.py::test_what_the_broker_refuses_is_that": "events were sent to subjects that NATS reserves",
    "1 process/test_cron.py::test_keys_and_limits_of_a_handler": "a tick that added no job counted as fired",
    "2 testing/test_pydantic_ai.py::TestAgents": "runs side by side shared their steps, so each now stores one more",
    "2 process/test_traces.py::test_each_step_that_runs": "a step whose error was caught ran again in each run",
    "2 e2e/test_mcp.py::test_a_reader_finds": "an unknown tool gave a result, where the protocol has an error",
    "2 e2e/test_rehearsal.py::test_the_command_says_it": "it said that nothing was changed, although files can be",
    "1 outbox/test_alone.py::test_a_database_that_is_away_makes_it_unready_and_restarts_nothing"
    "[pg18-consume": "a missing topic was reported as a broker that cannot be reached",
    "4 process/test_guest.py::test_a_program_in_a_session_of_its_own_outlives_the_worker"
    "[pg18-0.3": "as release 0.3, a subprocess outlived its worker, which it did not under 0.3.0",
    "34 dashboard/test_journal.py::test_the_page_of_a_job_that_waits": "'Run now' was offered where it has no effect",
    "1 db/test_sessions.py::test_jobs_of_a_lost_session_are": "a lost machine made a job dead that need not have run",
    "1 dashboard/test_guard.py::test_a_missing_package_is": "the suggested command could install a stranger's package",
    "1 doctor/test_server.py::test_what_a_roles_sessions_begin_with"
    "[pg18-default_transaction_read_only": "it was only a note, although the service could not connect",
    "1 observe/test_numbers.py::test_each_outcome_is_counted": "a job with a newer handler's argument was dead",
    "1 observe/test_numbers.py::test_jobs_taken_from_a": "a lost machine made a job dead that need not have run",
    "3 upgrade/test_agents.py::test_agents_go_on": "an agent of 0.2.0 whose model had failed once was dead",
    "1 outbox/test_consume.py::test_poison_is_parked": "generated event ids repeated when a stream was made again",
}
"""These expect a wrong result."""

ADDED = {
    "4 celery/test_sending.py::test_what_cannot_work_is_refused": "`inspect` and `purge` now work",
    "123 e2e/test_cli.py::test_version_completion": "there are more commands",
    "3 db/test_roles.py::test_the_page_gives_a_role_to_every_command": "there are more commands",
    "1234 doctor/test_command.py::test_the_page_names_every_check": "there are more checks",
    "123 unit/test_cron.py::test_an_entry_has_what_its_handler_has": "an entry has `jitter` too",
    "23 unit/test_settings.py::test_every_list_is_taken": "there are more settings with lists",
    "3 unit/test_encryption.py::test_a_producer_refuses_the_keys_that_a_service_refuses"
    "[-None": "an empty variable gives a warning, because it worked in 0.2.0",
    "12 process/test_cron.py::test_orders_count_at_once": "a run by hand has the header `tick` too",
    "12 unit/test_client_validation.py::test_the_namesake_on_pypi": "it can be installed together with supervisord",
    **{
        f"1 unit/test_settings.py::test_a_malformed_address_is_refused_without_a_word_of_it[{way}-postgresql+": (
            "SQLAlchemy's URLs are accepted too"
        )
        for way in ("flag", "environment", "file")
    },
    "1 unit/test_board.py::test_events_are_the_words": "there are more events",
    "2 unit/test_scoreboard.py::test_events_are_the_words": "there are more events",
    "1 testing/test_drain.py::test_an_async_handler_on_a_sync_connection": "that now works",
    "1 db/test_enqueue_sql.py::test_what_is_wrong_with_a_job_is_said_in_words_that_quote_no_payload"
    "[pg18-max_crashes is 0": "`max_crashes` may be 0",
    "2 e2e/test_cli_failures.py::test_failures_are_listed": "`jobs cancel` takes `--failure` too",
    "12 adapters/test_light.py::test_nothing_is_imported_that_was_not": "psycopg2 is accepted too",
    "12 db/test_enqueue_options.py::test_a_handlers_limits_go": "a rate may be above 50 a second",
    "12 db/test_enqueue_options.py::test_what_is_wrong_is_said_by_name_and_costs_the_transaction_nothing"
    "[pg18-rate_limit is 51": "a rate may be above 50 a second",
    "3 durable/test_unseen_changes.py::test_gathered_jobs_in_other_places_stop_the_job[pg18-ba]": "it now goes on",
    "3 process/test_stacks.py::test_an_application_keeps_its_own": "with a handler for SIGURG, there are stacks too",
    "1 process/test_cancel.py::test_a_filter_names_by_age": "`--dry-run` takes ids too",
    "3 e2e/test_cli_schedules.py::test_a_producer_adds_changes": "`schedules add --json` has the next ticks too",
    "1 process/test_drain.py::test_an_orphan_whose": "a neighbour that sees all processes gone awaits no lease",
    "34 durable/test_deadlines.py::test_a_bad_timeout_is_refused_before_the_function_is_called[pg18-0": "it times out",
    "34 durable/test_deadlines.py::test_a_bad_timeout_is_refused_before_the_function_is_called[pg18--1": "it times out",
    "4 upgrade/test_compatibility.py::test_a_handler_may_catch_a_refusal_of_a_step[pg18-time": "it ends at once",
    "2 db/test_added_schedules.py::test_a_schedule_for_each_customer": "a run by hand has the header `tick` too",
    "1 doctor/test_server.py::test_what_a_roles_sessions_begin_with[pg18-idle_session": "the service now overrides it",
    "1 doctor/test_server.py::test_what_a_roles_sessions_begin_with[pg18-transaction_t": "the service now overrides it",
}
"""These expect that something is missing or refused."""

WORDING = {
    "1 unit/test_story.py::test_a_job_with_a_past": "a sentence of the story",
    "1 dashboard/test_browser.py::test_a_running_job_is_watched": "'told to stop'",
    "1 dashboard/test_browser.py::test_a_queue_is_paused": "'gives jobs again'",
    "1 dashboard/test_gates.py::test_each_job_says_what_it_waits_for": "'jobs that it comes after'",
    "1 dashboard/test_results.py::test_a_result_is_shown_until": "'past its time'",
    "1 dashboard/test_results.py::test_cancel_by_force": "'told to stop'",
    "1 dashboard/test_troubles.py::test_a_database_that_is_away_is_told": "'What is shown is old'",
    "1 outbox/test_brokers.py::test_what_makes_the_server_close": "'over it' is now 'because of it'",
    "1 process/test_results.py::test_every_end_has": "'is not known' is now 'there is no job'",
    "1 outbox/test_commands.py::test_status_and_doctor_say": "'led by no relay'",
    "2 dashboard/test_needs.py::test_an_outage_is_shown": "'is away' is now 'unavailable'",
    "2 e2e/test_cli_steps.py::test_a_person_answers": "'in doubt' is now 'that can be answered'",
    "2 e2e/test_cli_needs.py::test_an_outage_is_seen": "'is away' is now 'unavailable'",
    "23 process/test_imports.py::test_jobs_get_their_own_answers": "a warning names what is open, but not its variable",
    "23 process/test_imports.py::test_each_thing_that_a_fork": "a warning names what is open, but not its variable",
    "234 process/test_steps.py::test_a_dead_job_begins_again_where_it_is_told_to": "the suggested retry has --dry-run",
    "34 durable/test_agents.py::test_wrong_answers_end_the_job_at_once": "the suggested retry has --dry-run",
    "34 durable/test_repair.py::test_an_answer_can_be_corrected": "the suggested retry has --dry-run",
    "1 doctor/test_gates.py::test_keys_that_dead_jobs_hold": "'none waits' is now 'no job waits'",
    "1 doctor/test_gates.py::test_keys_without_a_job_and": "'wait for nothing' is now 'wait without a reason'",
    "1 doctor/test_jobs.py::test_wishes_for_wake_ups": "'wishes for wake-ups' is now 'registered for notifications'",
    "1 doctor/test_server.py::test_behind_a_pooler": "'was not heard' is now 'did not arrive'",
    "1 doctor/test_tables.py::test_finished_jobs_that_lie": "'lie in' is now 'are in'",
    "1 doctor/test_tables.py::test_numbers_that_run_out": "'has given out' is now 'has used'",
}
"""These expect the words of a text for people."""

INTERNAL = {
    "12 db/test_gate_races.py::test_an_ack_while_the_gatekeeper_has_looked_and_not_committed"
    "[pg18-order": ".looked == 1",
    "2 process/test_refused.py::test_others_go_on_beside_it[pg18-t.fail": "create trigger",
    "2345 e2e/test_install.py::test_an_installation_is_whole_and_gets_extras_without_its_source[pg18-uv-git": '"git"',
    "123 db/test_claim.py::test_no_index_knows_what_a_claim_writes": "len(definitions) ==",
    "123 db/test_roles.py::test_functions_of_producers_and_operators_run": "FUNCTIONS[name]",
    "2 dashboard/test_failures.py::test_failures_are_searched_by_text": "supervisor.note_failure(",
    "2 dashboard/test_failures.py::test_odd_commands_are_refused": 'listed["looked"]',  # how many rows a query read
    # They hold a call by the locks that the release's own migration script takes.
    "3 upgrade/test_calls_under_way.py::test_a_check_of_the_gates": "wait_event = 'relation'",
    "3 upgrade/test_calls_under_way.py::test_the_script_and_a_transaction": "wait_event = 'relation'",
    "123 unit/test_metrics.py::test_real_fork_server_hands": "metrics.setup_fork_server()",
    "1 db/test_roles.py::test_public_has_nothing": "TRIGGERS",  # a list of internal functions
    **{f"1 adapters/test_{name}.py::test_a_bulk_goes_in": "PART_BYTES" for name in ("asyncpg", "django", "sqlalchemy")},
    "1 adapters/test_asyncpg.py::test_a_part_that_fails": "PART_BYTES",
    # They depend on how many connections a worker may open.
    "1 doctor/test_server.py::test_too_few_connections": "may open 306 connections",
    "1 doctor/test_server.py::test_connections_that_others_use": "processes=60",
}
"""These depend on internals in a way that usage.py cannot see. The value is the text in the test's file that does."""

NOT_RUN = {
    **dict.fromkeys(
        ("12345 bench/", "2345 unit/test_bench_ports", "12345 unit/test_bench_stats", "12345 e2e/test_bench.py"),
        ("it tests the release's benchmarks", "bench"),
    ),
    "12345 deploy/": ("it tests the release's deployment files", "deploy"),
    "345 manual/": ("it tests the release's manual", "docs"),
    "345 pictures/": ("it tests the pictures of the release's manual", "pictures"),
    "12345 chaos/": ("it tests the release's chaos run", "tests.chaos"),
    "345 mixer/": ("it tests the release's mixer", "tests.mixer"),
    "34 durable/test_programs.py::test_programs_find_the_faults": ("it runs the code of 0.2.0", "--previous"),
    "345 faults/test_pooled_sessions.py::test_only_modules_that": ("it checks the source", "FOR_A_SESSION.search"),
    "45 upgrade/test_compatibility.py::test_the_manual_has": ("it tests the release's manual", "docs/upgrades.md"),
    "45 upgrade/test_compatibility.py::test_the_changelog_asks": ("it tests the release's changelog", "CHANGELOG.md"),
    "2345 debezium/": ("it needs a download of Debezium", "debezium"),
    "345 unit/test_circles.py": ("it checks the source", "grimp"),
    "2345 unit/test_names.py": ("it checks the source", 'rglob("*.py")'),
    "5 costs/": ("it tests the release's cost budgets", "budgets"),
    "5 unit/test_contributor_guides.py": ("it checks the release's guides", "CONTRIBUTING.md"),
    "5 unit/test_released_selection.py": ("it checks the test suite", "tests.released"),
    "5 upgrade/test_released_share.py": ("it checks the test suite", "tests.released"),
    "45 unit/test_quick.py": ("it checks the test suite", "quick.txt"),
    "12345 unit/test_typing.py": ("it lists all public names, and the internal modules of their types", "reveal_type"),
    "345 django/test_releases.py": ("it runs all tests of a folder, also those of internals", "pytest"),
    "2345 e2e/test_install.py::test_the_wheel_has_every": ("it checks the files that git tracks", '"git", "ls-files"'),
    "2345 e2e/test_install.py::test_no_text_sends_users": ("it checks the files that git tracks", '"git", "grep"'),
    "12345 unit/test_settings.py::test_the_page_of_settings_is": ("it tests the release's manual", "settings.md"),
}
"""Folders, files and tests that are not run: the reason, and a text in their source that confirms it."""

_COUNTS = '    assert len(db.server_sessions("pg-supervisor dashboard")) <= 4'
_ROWS = 'bank.count, sync.execute("select id from business'
_KILL = "os.kill(random.choice(pids), signal.SIGKILL)"
_CLAIMS = 'assert db.value("select claims from supervisor.history'
_DUE = 'before = job(db, job_id)["run_at"]'
_STOP = "os.kill(first.parent_pid, signal.SIGSTOP)\n    second = service(processes=1, concurrency=4"
_NO_SLEEP = "update supervisor.job set payload = jsonb_build_object('seconds', 0)"
_PRODUCING = ') for name in ("one", "two")]\n    began = time.monotonic()\n    with killing(db, services, KILLS, 0.5)'
_HALF = 'half = finish(page, page.json("/jobs/all?order=cancel&kind=k'
_NO_SWEEPS = (
    "insert into supervisor.lane (queue, priority) select 'default', 0 "
    "from pg_advisory_lock(hashtextextended('pg-supervisor tend supervisor', 0)) on conflict do nothing"
)
_PAUSE = "threading.Event().wait(rng.uniform(0, 0.03))"
_HAS_COMMITTED = '"select exists (select from business where id = %s)", True, 30, [number * 1_000_000]'
_TERM = "first.send(signal.SIGTERM)"
_STOPPING = 'first.wait_event("supervisor.stopping")'
_AS_0_2 = "update supervisor.migration set as_release = '0.2'"
_NO_SQL_LIMITS = ("deep = db.value(", f"db.execute({_AS_0_2!r}); deep = db.value(")
_OTHER = "lease_s=lease_s, retry_base_s=0.01{})\n    db.execute("
_REGISTRY = ('import_module("supervisor.handler")', 'import_module("supervisor.model.handler")')
_RENEWED = '{}/functions/999_renewed.sql").write_text(_FUNCTION)\n    return {}'
_AWAIT_READY = (
    '"a worker is back")',
    """"a worker is back"); wait_until(lambda: json.loads(one.get("/readyz")[1])["workers"]["ready"], 30)""",
)
EDITS = {
    # `find` was asked while a lost call could be under way. It now waits for 30 s, and the tests do not.
    "2 support/durable_handlers.py": ("find=find_payment", "find=find_payment, find_after=0"),
    # Type checkers print the name of a subclass of Handler.
    "34 e2e/test_namesake.py": (r"Handler\[.*to: int", r"HandlerWithResult\[.*to: int"),
    # The wording of an error.
    "1 doctor/test_command.py": ("cannot be asked: connection", "cannot be reached: connection"),
    "1 e2e/test_cli_schedules.py": ("is no cron expression", "is not a cron expression"),
    "1 unit/test_settings.py": ("keeps for itself", "that PostgreSQL reserves"),
    "1 outbox/test_brokers.py": ("is no Kafka topic", "is not a valid Kafka topic"),
    "1 process/test_drain.py": (
        *("kills after 30 s", "kills the service after 30 s"),
        *(_DUE, f"{_DUE}; db.execute({_NO_SWEEPS!r})"),  # and a race, which `keep_sweeps_out` explains
        # A supervisor in the same run directory sees that all processes are gone, and awaits no lease.
        *("service: Start, running: bool", "service: Start, running: bool, tmp_path"),
        *(_OTHER.format(""), _OTHER.format(", run_dir=tmp_path")),
    ),
    "1 process/test_cancel.py": ("cancelled: did not stop when told to", "cancelled: did not stop in time"),
    "1 e2e/test_cli_queues.py": ("max_running or rate", "max_running, max_per_worker or rate"),
    "1 e2e/test_cli_results.py": ('"past its time"', '"expired (result_for)"'),
    # On a slow machine their jobs end before their other supervisors have started.
    "1 process/test_leases.py": (
        *("(20, 14.0, 2)", "(20, 35.0, 2)"),
        *('{"seconds": 4.0}, count=4', '{"seconds": 600}, count=4'),
        *(_STOP, f"db.execute({_NO_SLEEP!r}); {_STOP}"),
    ),
    # On a slow machine its relays need longer to start. The test of 0.3.0 has this deadline too.
    "1 outbox/test_clocks.py": ("[32, 32], 20)", "[32, 32], 40)"),
    # A job that is interrupted for its lease leaves no note of its end. The test of 0.3.0 has this lease too.
    "1 process/test_gates.py": (
        *(f"**QUICK{_PRODUCING}", f'**QUICK | {{"lease_s": 30.0}}{_PRODUCING}'),
        *('{"seconds": 0.03}', '{"seconds": 0.3}'),  # on a slow machine, three of these jobs never overlap
    ),
    # A race, which `keep_sweeps_out` explains.
    "123 process/test_article.py": ("before = {row", f"db.execute({_NO_SWEEPS!r}); before = {{row"),
    "23 process/test_drain.py": (_DUE, f"{_DUE}; db.execute({_NO_SWEEPS!r})"),
    # It ends a batch by jobs of another kind, which an index now passes over. So they get another queue instead.
    "23 dashboard/test_all_that_match.py": (
        *('others = enqueue(db, "other", count=1000)', 'others = enqueue(db, "k", queue="other", count=1000)'),
        *(_HALF, f"{_HALF}&queue=default"),
    ),
    "123 db/test_results.py": (  # the same
        *('1, kind="rare")', '1, kind="a", queue="rare")'),
        *("cancel_jobs(kind => 'rare'", "cancel_jobs(kind => 'a', queue => 'rare'"),
    ),
    # Its worker gives the third job back after half a second, perhaps before a renewal has reported that job.
    "1 dashboard/test_looking.py": (
        *("[told] = ", "import os, signal; os.kill(one.worker_pids()[0], signal.SIGSTOP); [told] = "),
        *('assert (told["slot"]', 'os.kill(one.worker_pids()[0], signal.SIGCONT); assert (told["slot"]'),
    ),
    # It compares rows in the order of their pages.
    "2 testing/test_survives.py": (_ROWS, _ROWS.replace("business", "business order by id")),
    # It may kill a worker twice, and fails if that is gone by then.
    "1 process/test_results.py": (_KILL, f"with __import__('contextlib').suppress(ProcessLookupError): {_KILL}"),
    # A newer form answers with a redirect.
    "1 dashboard/test_beside.py": (
        *("client.get(link)", "client.get(link, follow_redirects=True)"),
        *(_CLAIMS, f'db.wait_for("select count(*) from supervisor.history", 1); {_CLAIMS}'),  # and it reads too early
    ),
    # On a slow machine it kills each worker before that is ready, and starts are then paused.
    "3 process/test_logs.py": _AWAIT_READY,
    "2 process/test_logs.py": (*_AWAIT_READY, "kills <= 20 else", "kills <= 20 or time.monotonic() - began > 30 else"),
    # The doctor has a connection of its own while it runs, and the test races with its end.
    "12 dashboard/test_troubles.py": (
        _COUNTS,
        f'    page.wait_json("/health", lambda data: data["doctor"], 30)\n{_COUNTS}',
    ),
    # Internal names and signatures that their set-up uses.
    "1 e2e/test_cli.py": (
        "psycopg; from supervisor.db.embedded import",
        "pathlib, psycopg; from supervisor.db.embedded.project_databases import root_of; "
        "from supervisor.db.embedded.server import",
        *("server.start()", "server.start(project=root_of(pathlib.Path.cwd()))"),
    ),
    "1 unit/test_cron.py": _REGISTRY,
    "1 unit/test_handler.py": (*_REGISTRY, "job 1 was told to stop", "job 1 must stop"),  # and a wording
    "1 unit/test_metrics.py": ('slot="w1"', 'writer="w1"', 'match="slot"', 'match="writer"'),
    "12 db/test_reschedule.py": ("drop constraint job_times_check", "drop constraint job_values_check"),
    "2 dashboard/test_gates.py": (
        '"jobs", jobs=tuple(later)))',
        '"jobs"), later)',
        '"sleep": 1,',
        '"sleep": 1, "message": 0,',
    ),
    "2 db/test_gate_counts.py": ('"jobs", jobs=tuple(child)))', '"jobs"), child)'),
    "2 doctor/test_gates.py": (
        *('"jobs", jobs=(later, dead)),', '"jobs"),'),
        *("wait(jobs[job_id], wait)", 'wait(jobs[job_id], wait, (later, dead) if wait.kind == "jobs" else None)'),
    ),
    # One of its payloads has a newer handler's argument. That job was dead, and now waits for such a handler.
    "1 faults/test_payloads.py": ('"extra": ({"number": 1, "surplus": SECRET}, "surplus"),', ""),
    # A worker that wakes before its parent has seen SIGTERM rightly claims again. The test of 0.3.0 has this order too.
    "1 faults/test_lost_lease.py": (_TERM, f'{_TERM}; thaw([first.parent_pid]); {_STOPPING}; first.get("/livez")'),
    # On a slow machine its long jobs end before its second supervisor has started.
    "1 faults/test_outages.py": ('{"seconds": 2 + SHORT_LEASE_S}', '{"seconds": 15 + SHORT_LEASE_S}'),
    # It edits a copy of the package, whose files have moved.
    "1 upgrade/releases.py": (
        *('"supervisor/db/migrations").glob', '"supervisor/db/schema/migrations").glob'),
        *('f"supervisor/db/migrations/{', 'f"supervisor/db/schema/migrations/{'),
        *(_RENEWED.format("db", "Release"), _RENEWED.format("db/schema", "Release")),
        *(_RENEWED.format("db", "release"), _RENEWED.format("db/schema", "release")),
        *("supervisor/release.py", "supervisor/runtime/version.py"),
    ),
    # It compares an upgraded database with a new one, including the record of which release ran each migration.
    "234 db/test_schema_script.py": (
        '"select version, name, functions, functions_by, roles from supervisor.migration order by version"',
        '"select version, name, roles, case when version = max(version) over () then (functions, functions_by) end "'
        '"from supervisor.migration order by version"',
    ),
    # It counts the rows of an internal table, which has a row for each kind in a database that comes from 0.3.0.
    "34 faults/test_endings.py": ("from supervisor.follow_up", "from supervisor.follow_up where job ? 'job'"),
    # It compares rights in the order of their grants.
    "12 db/test_roles.py": (
        '"select relname::text, relacl::text',
        '"select relname::text, array(select unnest(relacl)::text order by 1)::text',
    ),
    # It asks for the range of every setting, and there are newer ones.
    "3 process/test_settings.py": (
        '    "direct_hosts": (None, ',
        '    **dict.fromkeys("as_release keep_history_by keep_dead_by celery patches_off".split(), (None, None)), '
        '"direct_hosts": (None, ',
    ),
    "2 process/test_settings.py": (
        '    "run_dir": (None, ',
        '    **dict.fromkeys("databases listen_databases database_name direct_hosts celery celery_threads patches_off '
        'keep_history_by keep_dead_by as_release".split(), (None, None)), "run_dir": (None, ',
    ),
    # Only the database's release decides on `sql_limits`, so a new database needs `migrate --as-release`.
    "2 process/test_traces.py": _NO_SQL_LIMITS,
    # The same, and it reads the headers of a job that may be done already.
    "1 process/test_traces.py": (*_NO_SQL_LIMITS, '"o.async", queue="post")', '"o.async", queue="post", in_=2)'),
    # There is a newer warning, of schedules without a time zone.
    "2 django/test_tasks.py": (
        'word.startswith("(supervisor.")',
        'word.startswith("(supervisor.") and "W003" not in word',
    ),
    # There is a newer kind of step.
    "2 observe/test_numbers.py": (
        *('"signal", "jobs")', '"signal", "jobs", "message")'),
        *('("sleep", "failed"): 0,', '("sleep", "failed"): 0, ("message", "done"): 0, ("message", "failed"): 0,'),
    ),
    # The wording of an error, and the newer setting `max_per_worker`.
    "1 adapters/test_sqlalchemy.py": ("is SQLAlchemy's for sqlite", "is a SQLAlchemy connection to sqlite"),
    "1 dashboard/test_guard.py": ("done: the order came from another", "done: the command came from another"),
    "1 db/test_pace.py": ("max_running or rate", "max_running, max_per_worker or rate"),
    "1 db/test_queues.py": (
        *("max_running or rate_limit", "max_running, max_per_worker or rate_limit"),
        *('"paused": True, "max_running": None,', '"paused": True, "max_running": None, "max_per_worker": None,'),
    ),
    # A lease that expired while no supervisor was checking is extended by its length, which is an hour in this test.
    "1 doctor/test_jobs.py": (
        "session set expires_at = now() - interval '1 hour' where id = %s\", [holder.session]",
        "session set expires_at = now() - interval '1 hour', lease_s = 1 where id = %s\", [holder.session]",
    ),
    # `max_crashes` may now be 0.
    "1 db/test_bounds.py": ('("max_crashes", 0)', '("max_crashes", -1)'),
    # In an upgraded database, a note lists the behaviour that is kept.
    "1234 doctor/test_server.py": ('"drain", "horizon", "presence",', '"drain", "horizon", "presence", "release",'),
    # It looks for a text that is wrapped if pytest has set COLUMNS.
    "12 doctor/conftest.py": ('("SUPERVISOR_", "PG")', '("SUPERVISOR_", "PG", "COLUMNS")'),
    # On a slow machine it kills nearly all callers before their first commit.
    "1 db/test_enqueue.py": (_PAUSE, f"number % 4 < 2 or business.wait_for({_HAS_COMMITTED}); {_PAUSE}"),
}
"""What is replaced in a file, so that its tests can run: pairs of the old text and the new one."""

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
