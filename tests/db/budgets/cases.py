"""How each statement and function is called for its budget.

To add a statement, name it in PLAIN if DEFAULTS has its parameters, or add `case("its_name", parameter=...)`.
To add a function, let a case reach it. $running and the like are the jobs of cast.py.
"""

import json
from typing import NamedTuple

from supervisor.core.db.queries.depths import PLANS
from supervisor.core.db.schema.constants import PRUNED


class Case(NamedTuple):
    texts: tuple
    parameters: dict
    grows: frozenset

    def __str__(self):
        return "; ".join(self.texts) + "".join(f" {name}={value}" for name, value in self.parameters.items())


def case(*texts, grows="", **parameters):
    """Names of statements, or SQL, for one transaction. *grows*: the measures that may grow; say why beside it."""
    return Case(texts, parameters, frozenset(grows.split()))


def each(names, **parameters):
    return [case(name, **parameters) for name in names.split()]


ROWS, DAYS, ALL = "rows buffers", "days buffers", "rows buffers days locks"
UNTIL_ANALYZED = "until-analyzed"
"""For a plain statement, which cannot pin its plan: it may read a table until autovacuum has analyzed that."""

# fmt: off
DEFAULTS = {
    "id": "$running", "ids": "{$running}", "session": "$session", "sessions": "{$session}", "claims": "{1}",
    "queue": "default", "queues": "{default}", "priority": 0, "priorities": "{0}", "kind": "k", "kinds": "{k}",
    "mark_at": "{epoch}", "mark_id": "{0}", "name": "daily", "names": "{step}", "number": 1, "numbers": "{1}",
    "places": "{5}", "topic": "topic", "value": "1", "vals": "{1}", "took": "{1}", "members": "{$member}",
    "origins": '{"1 - - "}', "relay": 1, "parts": "{$part}", "tokens": "{1}", "parent": 1, "pid": 1, "keep": 2,
    "after": 0, "cron": "0 1 * * *", "tz": "UTC", "missed": 1, "whole": True, "waiting": True, "lookback_s": 0,
    **dict.fromkeys(("limit", "most", "some", "chars", "window", "hands", "slots", "rows", "reach", "minutes"), 5),
    **dict.fromkeys(("lease_s", "ttl_s", "for_s", "late_s", "base_s", "cap_s", "limit_s", "delay_s", "seconds"), 60),
    **dict.fromkeys(("keep_s", "keep_sent_s", "keep_inbox_s", "keep_parked_s"), 366 * 86_400),
    **dict.fromkeys(("by", "host", "version", "waiter", "worker", "broker", "answer"), "test"),
    **dict.fromkeys(("foreign", "running", "found", "errors", "agains", "pauses_s", "items", "identities", "untils",
                     "fors_s", "signals", "gone", "living", "detail", "payload", "headers", "options"), "{}"),
    **dict.fromkeys(("tids", "backlog", "since", "at", "kill_after_s", "upto", "among", "service", "text"), None),
    "ago_s": 0, "unset": None, "notes": "{}", "tags": "{t}",
    "of_kind": None, "every_s": None, "from_step": None, "jitter_s": None, "pooled": False, "ddl": True,
}

PLAIN = """
    add_lanes ask_stack await_claims cancels_of claimed_ids close_need close_session debezium_state discover
    doctor_due doctor_gated doctor_keys doctor_kinds doctor_leases doctor_names doctor_presence doctor_queues
    kinds_with_priority declare_key_ageing doctor_restarts items_set_aside wake_is_pending
    drop_events drop_partitions forget_awaited gather_members give_parts health_lanes health_running held_keys holder
    job_logs journal_of keys_of_services kind_declared declared_for lanes leased_of look_at_leases low_water
    settled_pauses sweep_state low_water_of_all named_jobs need_of_job needs next_lapse open_need open_stack_questions
    outbox_parked outbox_pending outbox_relays outbox_state parent_gone parents pause_queue pause_schedule
    queue_names queue_settings rebuilds relay_gone remove_schedule replay_events resume_queue resume_schedule
    run_schedule served_queues set_schedule set_slots stream_names sweep_ended unset_schedule version waiting_messages
    work workers add_schedule call_back tidy_outbox gates compact_partition figure
    lane_depths waiting_depths later_at_gates dead_depths lacks_index index_day connection_limits
    doctor_published_partitions doctor_read_only_source needs_of_jobs unknown_lanes
"""
OF_ONE_JOB = """
    show_job job_names task_job task_created_at forecast_job stack_of payload_starts gathered_kinds await_results
    await_noted_results try_send jobs_without_key
"""
OPTIONS = [
    "delay => '1 hour'", "after => '{$running}'", "start_within => '1 day'", "finish_within => '1 day'",
    "unique_key => random()::text", "unique_key => random()::text, unique_for => '1 day'",
    "unique_key => random()::text, unique_states => '{queued}'", "ordering_key => 'o'", "fair_key => 'f'",
    "fair_key => 'f', unique_key => random()::text", "fair_key => 'f', delay => '1 hour'", "tags => '{t}'",
    "concurrency_key => 'c', concurrency_limit => 1, fair_key => 'f'",
    "rate_key => 'r', rate_limit => 1, rate_period => '1 s'",
]
_NEW = "(select id from enqueue('k', ordering_key => random()::text, unique_key => random()::text))"
_BULK = "jsonb_build_array(jsonb_build_object('kind', 'k', 'unique_key', random()::text) || '%s')"
OF_APPLICATIONS = [
    *(f"select enqueue('k', {options})" for options in OPTIONS),
    *(f"select enqueue_many({_BULK % options} || {_BULK % options})" for options in (
        "{}", '{"unique_for": 60}', '{"after": [$running], "start_within": 60, "finish_within": 60}',
        '{"unique_key": null, "fair_key": "f"}', '{"on_conflict": "replace", "ordering_key": "o"}',
        '{"on_conflict": "replace", "fair_key": "f"}',
        '{"on_conflict": "replace", "fair_key": "f", "start_within": 60}',
    )),
    "select enqueue('k', unique_key => k, on_conflict => 'replace', fair_key => 'f')"
    " from (select random()::text offset 0) as one (k), generate_series(1, 2)",
    "select enqueue_many(jsonb_agg(jsonb_build_object('kind', 'k', 'unique_key', random()::text)))"
    " from generate_series(1, 20)",
    f"select enqueue_batch({_BULK % '{}'}, '{{\"kind\": \"k\"}}')",
    "select enqueue('k', unique_key => k, on_conflict => 'replace', after => '{$running}')"
    " from (select random()::text offset 0) as one (k), generate_series(1, 2)",
    f"select after_problem(jsonb_build_array(jsonb_build_object('after', array[{_NEW}])))",
    "select signal(k), signal(k) from (select random()::text offset 0) as one (k)",
    f"select send({_NEW}, 'topic')",
    "select send_or_start('k', random()::text, 'topic')",
    f"select retry_job(array(select id from cancel_job(array[{_NEW}])))",
    f"select reschedule_job(array[{_NEW}])",
    "select publish('topic', '{}', 'key')",
    "select publish_many('[{\"topic\": \"topic\"}]')",
    "select first_seen('consumer', random()::text)",
    "select add_schedule(k, 'k', '0 0 * * *'), run_schedule(k) from (select random()::text offset 0) as one (k)"
    " where add_schedule(k, 'k', '0 1 * * *') is not null",
]
"""What an application may call thousands of times in one transaction."""

_GATES = ("select pass_gates('epoch', 100)",) * 3
_SETTLE = {"reasons": "{mail}", "errors": "{Error}", "delays_s": "{1}", "bases_s": "{1}", "caps_s": "{1}"}
_STEP = {"states": "{done}", "failures": "{0}", "ran_s": "{1}", "seens": "{6}"}
_STREAM = "select write_streams($session, $running, 1, '{%s}', '{1}', '{s}', '{charge}', '{1}', '{0}', '{1}', '{1}')"
_ACK = "select finish_job($session, $running, 1, 1, 2)"
_KEEP = json.dumps({status: {"*": 366 * 86_400, "kind:saga": 0} for status in ("done", "dead", "cancelled")})
_STATUSES = '"status": ["queued", "running", "dead", "cancelled", "done"]'

CASES = [
    case("end_quarantine"),
    case("note_submission", value=None), case("note_submission", "submission_answer", "take_turn"),
    *each("job_versions job_groups"), case(PLANS, "recent_failures", "failure_kinds"),  # as the dashboard sends them
    case("pause_kind", "select pass_paused_kind('k', 1)", "paused_kinds", "resume_kind", *_GATES),
    case("running_kinds"),
    case("declare_key_ageing",
         "select enqueue('k', priority => p, fair_key => 'f', concurrency_key => 'urgent', concurrency_limit => 2)"
         " from generate_series(-1, 1) p", *_GATES),
    case("add_rare_events", rows='[{"event": "crashes", "supervisor": "a", "detail": "", "n": 1}]'),
    case("recent_events"),
    *each("waiting_line suspect_kinds"),
    case(
        "quarantine_kind", "acquit_kinds", "quarantine_ran", "quarantines",
        cause="crash", period_s=60, left_s=60, expires_at="epoch", blamed=[0],
    ),
    case("celery_put", "celery_get", "celery_size_chord", "celery_end_member", "celery_end_member", "celery_forget",
         key="k", keys="{k}", part="p", final=True, size=1, more=0),
    case("celery_has", key="revoked"),
    case("celery_owns_key", key="celery:1"),
    case("select enqueue('k', unique_key => 'celery:1')", "celery_uncommitted", "celery_cancel", keys="{celery:1}",
         kill=False),
    case("select enqueue('k', unique_key => 'celery:1')", "celery_revoke", keys="{celery:1}", kill=False,
         kill_after_s=0),
    *each("celery_resume celery_requeue celery_retry", token=1),
    *each("celery_nodes celery_revoked celery_ping celery_kinds"),
    case("celery_swap", "celery_expire", key="k", old=None),
    case("celery_swap", key="k", old="1"),
    case("update job set created_at = clock_timestamp(), unique_key = 'celery:3' where id = $plain", "celery_fill",
         id="$plain"),
    case("celery_queues"),
    *(case("celery_requests", which=which, keys="{celery:1}") for which in ("held", "scheduled", "named")),
    case("select enqueue('k', '{\"celery\": 1}', queue => 'q', unique_key => 'celery:2')", "celery_backlog",
         queue="q", purge=True, cursor=None),
    case("celery_backlog", purge=False, cursor=None),
    case("select celery_follow_up('{\"kind\": \"celery.ended.a\"}', 'b')"),
    *each(PLAIN),
    *each("doctor_parents open_schedules recent_dead tally_lines", grows=UNTIL_ANALYZED),
    *(case(text) for text in OF_APPLICATIONS),

    # One job, in each table.
    *(one for job in ("$waiting", "$dead", "$done", "$old") for one in each(OF_ONE_JOB, id=job, ids=f"{{{job}}}")),
    # Only all days can tell that there is no such job.
    *each("show_job try_send", id="$unknown", ids="{$unknown}", grows=DAYS),
    case("job_with_key", unique_key="unknown", grows=DAYS),
    *(case("job_steps", ids=f"{{{job}}}", grows=UNTIL_ANALYZED) for job in ("$waiting", "$done", "$old")),
    *(case("job_gate", id=job, lenders="{}", grows=UNTIL_ANALYZED) for job in ("$gated", "$child", "$dead")),
    *each("jobs_before claim_one", id="$plain"),
    case("claim_one", id="$unknown"),
    *each("dead_kinds retry_job gathered", ids="{$dead}"),
    case("retried", ids="{$dead}"),
    case("is_dead_after_commit", id="$dead"),
    case("suspect_at_risk"),
    case("overtaken", ids="{$done,$running}", claims="{1,1}", gone="{t,t}"),
    case("read_streams", ids="{$running,$done}", streams="{s,s}", afters="{0,0}"),
    case("store_stack", claims=1),
    case("take_over", origin="$session"),

    # Runs and their ends.
    case("work", queues="{limited}"),
    case("delete from gated where job_id = $gated", "select enqueue('k', ordering_key => 'o')", "work"),
    case("work", foreign="{k}"),
    case("declare_recorded_kinds", "record_starts"),
    case("select finish_and_record_starts($session, $running, 1, 1, 2, array[$plain], '{1}')"),
    case("work", backlog=1, since=0, limit=1),
    case(_ACK, "bury_finished", payload="{}", headers="{}",
         job='{"id": $running, "kind": "k", "claims": 1, "last_error": "e"}',
         grows=f"{DAYS} locks"),  # it finds the job by its id, in the history of any day
    case(_ACK, "mark_discarded", ids="{$running}", claims="{1}"),
    case("finish_job", *_GATES, claims=1, took=1),
    case("has_written"),
    case("finish_job_if_written", claims=1, took=1),
    case("note_spent_if_written", "finish_with_results_if_written", spent="{5}", results="{1}", for_s="{60}"),
    case("select await_results('w', '{$running}', 60)", "finish_with_results", results="{1}", for_s="{60}"),
    *(case("note_spent", "settle", *_GATES, events=f"{{{event}}}", spent="{5}", **_SETTLE)
      for event in ("failed", "released", "crashed", "unavailable", "held", "expired")),
    case("close_need", "settle", *_GATES, "need_seen", "open_need", *_GATES, name="mail", names="{mail}",
         events="{unavailable}", whats="{run}", sites="{s}", jobs="{$member}", ages_s="{0}", **_SETTLE),
    case("say_progress", shares="{0.5}", notes="{half}"),
    case("store_logs", attempts="{1}", logged="{1}", lines="{[]}", calls="{1}", member_calls="{1}"),
    case("read_ahead", skipped="{k}", skips="{1}", wanted="{10}", most_rows=100, rewind=10, enough=10, soon_s=2,
         cursor_at="{now}", cursor_id="{0}"),
    *(case("fill_batches", queues=queues, in_order=False, running="{0}",
           batches=f'[{{"id": {job}, "wanted": 5, "headers": ["tenant"], "most_rows": 20, "has_slot": true}}]')
      for job, queues in (("$running", "{default}"), ("$queued", "{default}"), ("$limited", "{limited}"))),
    case("put_back", known="{other}", due_s=0),
    case("open_session", session=2),
    case("move_session", old="$session", new=2),
    case("update dead_letter set reason = 'crashes', claims = 1 where id = $dead", "reclaim", ids="{$running,$dead}",
         claims="{1,1}"),
    *each("renew say_doing", ids="{$session}", doing='{"{}"}'),
    case("lane_pieces", lo_at="{epoch}", lo_id="{0}", hi_at="{infinity}", hi_id="{0}"),
    case("reap", "sweep_lanes", at="now", gone="{$session}", lo_at="{epoch}", lo_id="{0}", hi_at="{now}",
         hi_id="{0}", fronts="{now}"),
    case("update job set start_by = now() where id = $queued", "select expire_jobs('{$queued}')"),
    case("update job set finish_by = now() where id = $waiting", "select end_overdue('{$waiting}')"),

    # Steps.
    case("store_steps", kinds="{step}", **_STEP),
    case("store_steps", kinds="{state}", **_STEP),
    case("job_with_key", unique_key="gathering"),
    case("await_steps", jobs="{$running}", kinds="{signal}", signals="{sent}"),
    case("try_send", "await_steps", _ACK, *_GATES, jobs="{$running}", kinds="{message}", names="{topic}"),
    case("try_send", "store_steps", kinds="{message}", names="{topic}", **_STEP),
    case("select await_steps($session, '{$running}', '{1}', '{$running}', '{w}', '{1}', '{5}', '{sleep}', '{}', '{}',"
         " '{}', '{9}', '{}', '{}')",
         "settle", events="{waiting}", **_SETTLE),
    case("add_signal", "journal_of", name="go"), case("select result_note($running)"),
    case("signal_many", *_GATES, names="{go}"),
    case("signal", "pass_gates", "remove_signal", name="go", since=0),
    case("select last_unkeyed('default', 0, 'epoch', now())"),
    case("signal", "count_tagged_signals", "remove_tagged_signals", name="go"),
    case("try_send", *_GATES, id="$receiving"),
    case("try_send_or_start", job='{"kind": "k", "unique_key": "u"}'),
    case("note_sent", id="$receiving", field="signal", name="go"),
    case("try_send", "listed_messages", "discard_message", id="$receiving", message=1),
    case("child_jobs", "child_groups", id="$gathering", ids="{$gathering}", grows=UNTIL_ANALYZED),
    case("select cancel_job('{$member}')", "workflow_fate",
         "select was_replaced($member), orphans('{$member}', null, false, false, null)", id="$member"),
    case("select restart_for_messages($dead), mark_replaced($gathering, '{$member}')"),
    case("select ended_gather($gathering, '{$member}', null)"),
    case("family_notices", "select loose_ends($gathering), is_overtaken($member, now(), '{}')", id="$dead"),
    case("select ahead_of_follow_up($when_dead, $gathering), describe_children($when_dead, $dead)",
         "select skip_delayed_cleanups($when_dead, null), can_proceed($when_dead, now())",
         "select note_delayed_cleanups('{$when_dead}'), mark_resolved($when_dead, '{$dead}')",
         "select failure_of_child(d), child_record(kind, now(), null, null) from dead_letter d where id = $dead"),
    case("saga_notices", "select describe_sagas($when_dead), sagas_of_follow_up($when_dead)", id="$dead"),
    case("select keep_sagas($session, '{$running}', '{1}'), reversed_jobs($gathering, $when_dead, 'g', '{$member}')"),
    case("select compensated_members($when_dead), saga_effects(jsonb_build_object('id', $member), $when_dead)"),
    case("select skipped_effects('{$gathering}')", "cancel_without_cleanup", ids="{$gathering}"),
    case("select family_effects('retry', '{$dead}'), family_effects('compensate', '{$dead}')"),
    case("select ahead_on_key($member, 'gathering')"),
    case("select take_lent_key($queued, 'gathering'), lends_key($when_dead, $gathering)"),
    case("select only_listens($gathering), keeps_turn($when_dead, $gathering), lenders_to($queued)"),
    case("select wait_for_key($queued, '{$when_dead}')"),
    case("delete_without_cleanup", ids="{$plain}"),
    case("needed_by_cleanups", ids="{$member,$dead,$when_dead}"),
    case("select workflows_above('{$member,$dead}'), workflows_to_resume('{$member}')"),
    case("select resumable_members($gathering, '{$member}'), await_again('{$gathering}')",
         "select cancelled_members($gathering, '{$member}')"),
    case("select names_of_steps($gathering), reverses_children($dead)"),
    case("hand_on_messages", ended="$dead", to="$queued"),
    case("begin_gather", "resume_gather", name="charge", claims=1, members="{$queued}", found="{$queued}"),
    case("start_gather", "job_causes", "caused_jobs", children=5, name="charge", members="{$queued}", seeds="{seed}"),
    case("select store_marks(3, '{k}'), read_mark(('3', 'k', now(), '1', '1:1:', now(), null, null), null)"),
    case("select pruning_cursor()"),
    case("select holders_among(3, 'k', '{$queued}')"),
    case("select record_enqueue('{$queued}', $session || ' ' || $running || ' '), ids_by_cause($running)"),
    case("select finish_job($session, $member, 1, 1, 1)", *_GATES, "gathered_results", id="$gathering"),
    case(_STREAM % "chunks", "start_afresh", claims=1),
    case(*(_STREAM % what for what in ("chunks", "set_aside", "restored", "withdrawn")), _ACK),
    case("write_streams", claims=1, whats="{chunks}", nths="{1}", streams="{s}", befores="{0}", counts="{1}"),
    case("select step_undone($dead, $when_dead, 'charge', 1)"),
    case("catch_up_follow_ups", kinds="{saga}"),

    # Commands.
    *(case(name, *_GATES, ids=f"{{{job}}}") for name in ("cancel_job", "reschedule_job")
      for job in ("$queued", "$gated", "$waiting", "$gathering", "$running")),
    case("cancel_job", "select enqueue('k', unique_key => 'gathering')", ids="{$gathering}"),
    case("select enqueue('saga', unique_key => 'gathering', on_conflict => 'try_replace'), holder_kind($gathering)"),
    case("select enqueue('other', unique_key => 'gathering', on_conflict => 'try')"),
    case("update job set unique_key = 'run' where id = $running", "delete from step where job_id = $running",
         """select enqueue_many('{"mode": "try", "callers": [$running],
             "jobs": [{"kind": "k", "unique_key": "run"}]}')""",
         "select enqueue(kind, unique_key => 'run', on_conflict => 'replace') from job where id = $running",
         "select mark_own_successors(array[job_id], '1 $running ') from unique_hold where unique_key = 'run'",
         "select take_unique_key(job_id, 'run') from unique_hold where unique_key = 'run'",
         "select drop_replaced('{$running}'), predecessor_of($running)",
         "select cancel_job(array[job_id]) from unique_hold where unique_key = 'run'"),
    case("select hold_from_tick($queued, now())"),
    case("update gated set gate = 1, ordering_key = 'o' where job_id = $gathering",
         "select is_rejoining($gathering, 'o')"),
    case("select forget_received($gathering), take_back_all($gathering)"),
    case("repeated_steps", id="$dead", step="charge",
         new_keys=False, from_start=False, dependent=None, grows=UNTIL_ANALYZED),
    *each("job_progress lock_jobs", ids="{$dead,$gathering,$waiting}"),
    *(case("consequences", command=command, ids="{$dead,$gathering,$waiting}", grows=UNTIL_ANALYZED)
      for command in ("retry", "cancel", "delete", "compensate", "reschedule")),
    case("select step_undone($dead, $when_dead, 'charge', 1)", "select ask_operator($dead)",
         "orphans", "retry_workflows", "select ready_follow_up($dead)",
         "select are_peers(null, '', null, '', null), step_label('charge', 2)",
         ids="{$dead}", step=None, from_start=False, new_keys=False, dependent="repeat"),
    case("stranded_workflows", grows=UNTIL_ANALYZED),
    case("select hold_compensation($dead, $when_dead)", "held_compensations", "compensate_job",
         "select has_diverged($dead)", ids="{$dead}", grows=UNTIL_ANALYZED),
    case("retry_job_from", ids="{$dead}", step="charge", new_keys=False),
    case("update step set state = 'begun' where job_id = $dead", "answer_step", id="$dead", step="charge"),
    case("release_order", "select enqueue('k', ordering_key => 'held')", *_GATES, ids="{$dead}"),
    *(case("delete_job", ids=f"{{{job}}}") for job in ("$plain", "$done", "$old")),
    case("select delete_job('{$dead,$gathering,$gated}')", grows=ROWS),  # notes have no index of their keys
    case("select cancel_jobs(kind => 'saga', after => $done)"),
    case("select retry_jobs(kind => 'saga', statuses => '{dead,cancelled}', after => $dead - 1, upto => $dead)",
         grows=UNTIL_ANALYZED),
    case(  # a reserved id must not be in any day of the history
        "select enqueue_many(jsonb_build_object('ids', r.ids, 'at', r.at, 'part',"
        " jsonb_build_array(jsonb_build_object('kind', 'k')))), order_turns(r.ids[1], r.ids[1], r.at)"
        " from reserve_ids(1, true) r", grows=DAYS),
    case("kind_is_task"),
    case("may_call_is_task", name="supervisor"),
    case("may_read_parameters", name="supervisor"),
    case("declared_call"),
    case("""select has_arguments('k', jsonb_build_object('args', array[7]),
        jsonb_build_object('json', jsonb_build_object('a', 7)))"""),
    case("select ended_jobs($gathering), was_served()"),
    case("doctor_held", grows=ALL),  # for people: it reads the jobs that are due within a minute
    case("doctor_needs", older_s=0),
    case("doctor_when_dead_jobs", older_s=0, grows=UNTIL_ANALYZED),
    case("select add_alerts('{$dead}')"),
    case("select kind_of_ended($dead)"),
    case("select is_saga($dead)"),
    case("select first_origin($gathering)"),
    case("select follows_up('{\"supervisor-parent-job\": $gathering}')"),
    case("set_queue", max_running=5, rate_limit=5, rate_period_s=1, max_per_worker=1),
    case("unset_queue", queue="limited", what="max_running"),
    case("running_of", at="epoch", id=0),
    case("count_queue", queue="limited", limited_at="now"),

    # Lists. The next ids of the history may lie in any day.
    case("find_jobs", filter='{"status": ["waiting", "dead"]}', after=None),
    case("find_jobs", filter=f'{{{_STATUSES}, "parent": $gathering}}'),
    *(case("find_jobs", filter=f"{{{_STATUSES}{more}}}", after=None, grows=DAYS)
      for more in ("", ', "key": "o"', ', "kind": "k"', ', "queue": "default"',
                   ', "waits_for": "signal"', ', "need": "mail"', ', "waits_for": "order"', ', "waits_for": "rate"',
                   ', "waits_for": "concurrency"', ', "failure": "0"', ', "within": 60', ', "step": "go#"')),
    case("find_jobs", filter=f'{{{_STATUSES}, "tags": ["cast"]}}', grows=ALL),  # it samples 1,000 jobs of each table
    case("last_id", grows=DAYS),
    case("workflow_kinds", grows=ALL),  # it reads the oldest 250 waits of each sort
    case("summarize_kind", kind="k", grows=DAYS),
    case("failures", kinds=5, within_s=None, numbers="[0-9]+", status="", grows=UNTIL_ANALYZED),
    case("recent_runs", pages=1),
    *each("doctor_first_id outbox_sent ended_depths", topic=None, grows=ALL),  # for people, on a connection of its own
    *each("key_usage unreceived_messages", grows=ALL),  # an operator asks to search all that is stored
    *each("schedules schedule_counts", prefix=None, grows=ROWS),  # they are about all schedules
    case("cron_in_use", grows=ROWS),  # the same; only a misleading expression is looked up
    case("job_to_correct", "correct_job", id="$dead", arguments='{"a": 1}', remove="[]", retry=True),
    case("note_unset_fields", id="$dead", header='"{}"'),
    case("store_correction", id="$dead", changed='["a"]', before="{}", after="{}", retry=False),
    case(f"select correct_job({_NEW}, jsonb_build_object('a', 1), queue => 'other', retry => true)"),
    case("select enqueue('k', jsonb_build_object('a', 1), tags => array['{a}'])"),
    case("unfilled_schedules", after="", name=None, grows=ROWS),  # the same
    case("schedule_job_options"),
    # The horizon lists the days. Runs from before causes were recorded are searched for by kind, in each day.
    case("backfill_ticks", cron="0 0 * * *", ticks="{2020-01-01,2020-01-02}", dry_run=False, grows=ALL),
    case("select add_schedule('turns', 'k', '0 1 * * *', options => '{\"unique_key\": \"turns\"}')",
         "insert into backfill_turn select id, 'turns', now() from enqueue('k', headers => '{\"backfill\": true}')",
         "select await_turns(array[currval('job_id_seq')])", *_GATES,
         "select fire_tick(s, '2020-02-01', null) from schedule s where s.name = 'turns'"),
    case("due_schedules", prefix="", until="2020-01-01", grows=ROWS),  # it is about all schedules
    *each("schedule_clock beat_last_runs", prefix=""),
    case("skip_ticks", skips='[{"name": "daily", "revision": 1, "ticks": 1}]', until="2020-01-01"),
    case("skip_beat_runs", skips='[{"name": "beat:a:b", "old": "1", "new": "2"}]'),
    case("schedule_plan_from"),
    # Like open_schedules, it passes the index entries that planning has left behind, until a vacuum removes them.
    *each("schedule_page previous_schedule_page", prefix="", pattern="", after="daily"),
    case("schedule_page", prefix="daily", pattern="", after=""),

    # Supervisors.
    case("parent_beat", id=1, state="running"),
    *each("peers kinds_by_digest unclaimed_jobs", digests="{none}"),
    case("publish_marks", mark_at="{now}", lower=False),
    case("declare_kinds", kinds='{"k": {"queue": "q", "unique_key": "k"}}'),
    case("declare_kinds", "renew_kinds", kinds="{}", digest="99914b932bd37a50b983c5e7c90ae93b"),
    case("renew_schedules", digest="", digests="{}"),
    case("withdraw_schedules"),
    case("declare_schedules", entries="[]", grows=ROWS),  # it compares all schedules with the declared ones
    case("plan_schedules", "fire_schedules", plans='[{"name": "daily", "revision": 1, "next_at": "2020-01-01"}]',
         due='[{"name": "daily", "revision": 1, "at": "2020-01-01", "ticks": ["2020-01-01"], "skipped": 0}]'),
    case("store_schedule_keys", made='[{"name": "daily", "revision": 1, "filled": {}}]', grows=ROWS),  # planned for 100
    *(case("prune", tasks=f"{{{task}}}", keep=_KEEP) for task in PRUNED if task != "dead"),
    *each("prune set_dead_aside", tasks="{dead}", keep=_KEEP, grows="buffers"),  # a descent for each queue and kind
    case("signal", "set_note_aside", name="go", since=0),
    *each("figure_or_turn share_figure", every_s=1, good_s=1),
    case("make_partitions", days_ahead=1),
    case("doctor_history", days=2),
    case("add_tally", minutes="{0}", events="{done}", counts="{1}"),
    case("add_run_stats", rows="[]"),
    case(PLANS, "names_in_use", period_s=60, stats=5, other="other"),
    case("record_backlog", "record_backlog", "backlog_samples", sizes='{"": 1}', age_s=0, periods_s="{60,900}",
         slots="{60,96}", period_s=60, points=60),
    case("sampled_due"),
    case("with_new_keys", ids="{$dead}", grows=UNTIL_ANALYZED),
    case("update job set started_at = 'epoch' where id = $running",
         "update session set doing = '{\"jobs\": [{\"id\": $running}]}' where id = $session",
         PLANS, "silent_jobs", least_s=0),
    *each("run_sums run_lines", period_s=60, first=0, points=5, bar_s=60),
    case("note_rebuild", index_name="i", outcome="done", wait_s=1, before_bytes=1, after_bytes=1, reason=None),

    # Events.
    case("lead_parts", state="leading"),
    case("read_outbox", pos="{0}", each=5, open="{}", since="1", most_late=5),
    case("confirm_events", ids="{$event}", keep=True, keep_payload=True),
    case("refuse_events", "replay_events", ids="{$event}", errors="{no}", max_attempts=1),
    case("raise_low", lows="{1}"),
    case("select receive('consumer', '{1}', '[{\"kind\": \"k\"}]')"),
    case("select park_received('consumer', 'topic', '1', 'no', '', '{}', null, null)"),
    case("select tidy_outbox('366 days', '366 days', '366 days', 5, true)"),
    *each("parked_received parked_in_order parked_content parking_time", consumer="consumer", at="now", keys="{k}"),
    case("note_subscriptions", consumer="consumer", topics="{topic}", starting=True),
    case("select park_received('consumer', 'topic', '2', 'no', '', '{}', null, null)",
         """select replay_received(max(id), '2', '{"kind": "k"}', false) from inbox_parked"""),
    case("replay_received", event_id="3", job="{}", keep_order=True),
    *(case("last_gated_id", "change_key_limit", key=key, period_s=period_s, upto=2**62, dry_run=False)
      for key, period_s in (("c", None), ("r", 1))),
    case("sequences_behind", grows=ALL),  # for people, on a connection of its own
    case("prune", tasks="{expired_days}", keep=_KEEP, grows=DAYS),
]

UNMEASURED = {
    "they rewrite whole tables, a range of pages at a time": "store_pages rows_with_keys values_at replace_values",
    "their parameters have no names; cases call their functions": "receive park_received",
    "they need Debezium": "use_debezium use_relay begin_handover debezium_beat log_event log_problem part_waits",
}
"""Statements and functions that no case reaches, by the reason."""
# fmt: on
