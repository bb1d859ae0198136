"""For each point of supervisor/compatibility.py, a test of this tree that fails if the old behaviour is lost."""

SWITCHES = {
    "timeout_around_wait": "durable/test_inferred_replay.py::test_for_programs_of_0_2_a_timeout_counts_each_run",
    "handled_error": "upgrade/test_compatibility.py::"
    "test_a_step_is_tried_again_after_the_handler_has_reported_its_error",
    "caught_refusal": "upgrade/test_compatibility.py::test_a_handler_may_catch_a_step_in_doubt",
    "lossy_value": "upgrade/test_compatibility.py::test_a_lossy_value_is_stored_and_one_warning_names_the_handler",
    "skipped_block": "durable/test_step_transactions.py::test_a_skipped_block_is_watched_without_its_source",
    "changed_gather": "durable/test_items.py::test_as_release_0_2_the_arguments_that_identify_calls_may_change",
    "changed_arguments": "durable/test_items.py::test_as_release_0_2_the_arguments_that_identify_calls_may_change",
    "step_in_transaction": "durable/test_step_transactions.py::"
    "test_postgresql_says_whether_a_step_has_written_around_it",
    "session_engine": "durable/test_step_transactions.py::"
    "test_a_program_of_0_2_may_give_an_engine_that_the_worker_cannot_follow",
    "session_state": "db/test_pooled_connection_reset.py::"
    "test_as_release_0_2_only_the_next_block_sees_leftover_session_state",
    "commit_in_sql": "db/test_pooled_connection_reset.py::test_as_release_0_2_an_sql_script_may_commit",
    "start_method": "process/test_application_isolation.py::"
    "test_a_subprocess_in_a_session_of_its_own_outlives_the_worker_except_as_release_0_3",
    "detached_program": "process/test_application_isolation.py::"
    "test_a_subprocess_in_a_session_of_its_own_outlives_the_worker_except_as_release_0_3",
    "rehearsal_files": "e2e/test_rehearsal.py::test_as_release_0_2_a_dry_run_writes_files_and_warns",
    "sql_limits": "upgrade/test_compatibility.py::test_a_large_payload_from_sql_reaches_its_handler",
    "sleeping_jobs": "upgrade/test_earlier_programs.py::test_a_job_that_sleeps_is_scheduled_for_scripts_of_0_2",
    "transaction_in_step": "durable/test_step_transactions.py::"
    "test_in_a_database_of_0_3_others_see_the_writes_of_a_block_when_it_has_ended",
    "follow_ups": "upgrade/test_earlier_programs.py::test_a_failure_handler_of_0_3_holds_no_key",
    "task_factory": "durable/test_inferred_replay.py::"
    "test_with_a_foreign_task_factory_arguments_may_change_after_sets_of_one_task",
    "worker_process": "process/test_application_isolation.py::"
    "test_a_seed_that_an_import_gave_is_renewed_only_as_release_0_3",
    "prepared_statement": "upgrade/test_prepared_statements.py::test_in_a_test",
    "expected_error": "celery/test_service.py::"
    "test_a_task_gets_its_final_state_in_any_queue_and_an_upgraded_database_keeps_dead_jobs",
    "memory_broker": "celery/test_send_errors.py::test_outside_of_tests_the_database_decides_about_a_memory_broker",
    "celery_print": "celery/test_lifecycle.py::"
    "test_an_upgraded_database_keeps_print_on_stdout_and_exit_functions_in_workers",
    "celery_atexit": "celery/test_lifecycle.py::"
    "test_an_upgraded_database_keeps_print_on_stdout_and_exit_functions_in_workers",
}
