# promtool test rules deploy/prometheus/tests/alerts.test.yml
# Each alert has a test in which it fires, and one with similar figures in which it does not.
rule_files:
  - ../supervisor.rules.yml
evaluation_interval: 1m
tests:
  - name: SupervisorAbsent fires
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorAbsent
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Prometheus sees no supervisor.'
              description: 'Either no supervisor is running, or Prometheus cannot reach the health port of any supervisor. Jobs may be piling up unnoticed.'
              runbook: 'docs/operations.md#supervisorabsent'
  - name: SupervisorAbsent is silent
    interval: 1m
    input_series:
      - series: 'supervisor_ready{job="s",instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorAbsent
        exp_alerts: []
  - name: SupervisorNotReady fires
    interval: 1m
    input_series:
      - series: 'supervisor_ready{job="s",instance="a"}'
        values: '0x60'
      - series: 'supervisor_degraded{job="s",instance="a",reason="draining"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNotReady
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations:
              summary: 'a cannot run jobs.'
              description: 'The /readyz endpoint has been failing for 5 minutes, and the instance is not shutting down. Request /readyz to see the reasons.'
              runbook: 'docs/operations.md#supervisornotready'
  - name: SupervisorNotReady is silent
    interval: 1m
    input_series:
      - series: 'supervisor_ready{job="s",instance="a"}'
        values: '0x60'
      - series: 'supervisor_degraded{job="s",instance="a",reason="draining"}'
        values: '1x60'
      - series: 'supervisor_ready{job="s",instance="b"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNotReady
        exp_alerts: []
  - name: SupervisorNoWorker fires
    interval: 1m
    input_series:
      - series: 'supervisor_workers{job="s",instance="a",state="ready"}'
        values: '0x60'
      - series: 'supervisor_workers{job="s",instance="b",state="ready"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNoWorker
        exp_alerts:
          - exp_labels: {job: s, severity: critical}
            exp_annotations:
              summary: 'No worker is ready.'
              description: 'None of the instances of s has a ready worker, so no jobs are running.'
              runbook: 'docs/operations.md#supervisornoworker'
  - name: SupervisorNoWorker is silent
    interval: 1m
    input_series:
      - series: 'supervisor_workers{job="s",instance="a",state="ready"}'
        values: '0x60'
      - series: 'supervisor_workers{job="s",instance="b",state="ready"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNoWorker
        exp_alerts: []
  - name: SupervisorDatabaseAway fires
    interval: 1m
    input_series:
      - series: 'supervisor_database_up{job="s",instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorDatabaseAway
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: critical}
            exp_annotations:
              summary: 'a cannot reach the database.'
              description: 'Queries have been failing for a minute, so the supervisor cannot claim jobs or store results. Running jobs continue until shortly before their leases expire.'
              runbook: 'docs/operations.md#supervisordatabaseaway'
  - name: SupervisorDatabaseAway is silent
    interval: 1m
    input_series:
      - series: 'supervisor_database_up{job="s",instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorDatabaseAway
        exp_alerts: []
  - name: SupervisorFenced fires
    interval: 1m
    input_series:
      - series: 'supervisor_degraded{job="s",instance="a",reason="fenced"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorFenced
        exp_alerts:
          - exp_labels: {job: s, instance: a, reason: fenced, severity: warning}
            exp_annotations:
              summary: 'a interrupted its jobs, because it could not renew their leases.'
              description: 'The supervisor stopped the jobs before their leases expired, so that no job runs in two workers at once. The jobs are queued again.'
              runbook: 'docs/operations.md#supervisorfenced'
  - name: SupervisorFenced is silent
    interval: 1m
    input_series:
      - series: 'supervisor_degraded{job="s",instance="a",reason="fenced"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorFenced
        exp_alerts: []
  - name: SupervisorFiguresStale fires
    interval: 1m
    input_series:
      - series: 'supervisor_refresh_age_seconds{job="s",instance="a",figures="queues"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorFiguresStale
        exp_alerts:
          - exp_labels: {job: s, instance: a, figures: queues, severity: warning}
            exp_annotations:
              summary: 'a has not refreshed the statistics of the queues for 30m 0s.'
              description: 'Alerts on queue length, job age and tables do not work until this is fixed. The database is down, or the query times out or is rejected. Check the log for the cause.'
              runbook: 'docs/operations.md#supervisorfiguresstale'
  - name: SupervisorFiguresStale is silent
    interval: 1m
    input_series:
      - series: 'supervisor_refresh_age_seconds{job="s",instance="a",figures="queues"}'
        values: '10x60'
      - series: 'supervisor_refresh_age_seconds{job="s",instance="a",figures="tables"}'
        values: '0 60 120 180 240 300 60 120 180 240 300 60x50'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorFiguresStale
        exp_alerts: []
  - name: SupervisorPartFailing fires
    interval: 1m
    input_series:
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="tend"}'
        values: '0+60x60'
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="rebuild"}'
        values: '9060+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorPartFailing
        exp_alerts:
          - exp_labels: {job: s, instance: a, part: tend, severity: warning}
            exp_annotations:
              summary: 'Component tend of a has not succeeded for 30m 0s.'
              description: 'The component keeps retrying, but fails or gets no response. Search the log for the name of the component.'
              runbook: 'docs/operations.md#supervisorpartfailing'
  - name: SupervisorPartFailing is silent
    interval: 1m
    input_series:
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="tend"}'
        values: '0 15 30 0x57'
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="listen"}'
        values: '0+60x60'
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="vacuum"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorPartFailing
        exp_alerts: []
  - name: SupervisorCeleryBeatFailing fires
    interval: 1m
    input_series:
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="celery_beat"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorCeleryBeatFailing
        exp_alerts:
          - exp_labels: {job: s, instance: a, part: celery_beat, severity: warning}
            exp_annotations:
              summary: 'Celery beat in a has not worked for 30m 0s.'
              description: 'The scheduler keeps failing or is blocked, so scheduled tasks may not be sent. `supervisor doctor` gives the reason.'
              runbook: 'docs/operations.md#supervisorcelerybeatfailing'
      - eval_time: 30m
        alertname: SupervisorPartFailing
        exp_alerts: []
  - name: SupervisorCeleryBeatFailing is silent
    interval: 1m
    input_series:
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="celery_beat"}'
        values: '0x28 20 20 0x30'
      - series: 'supervisor_part_trying_seconds{job="s",instance="a",part="tend"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorCeleryBeatFailing
        exp_alerts: []
  - name: SupervisorPolling fires
    interval: 1m
    input_series:
      - series: 'supervisor_listening{job="s",instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorPolling
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations:
              summary: 'a receives no notifications and polls for jobs.'
              description: 'Jobs start up to one poll interval late. LISTEN connects through a pooler in transaction mode, its connection is failing, or notifications are turned off with SUPERVISOR_WAKE=false.'
              runbook: 'docs/operations.md#supervisorpolling'
  - name: SupervisorPolling is silent
    interval: 1m
    input_series:
      - series: 'supervisor_listening{job="s",instance="a"}'
        values: '1 1 1 0 0 0 1x55'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorPolling
        exp_alerts: []
  - name: SupervisorLoopLate fires
    interval: 1m
    input_series:
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="1"}'
        values: '0+10x60'
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="5"}'
        values: '0+120x60'
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="+Inf"}'
        values: '0+120x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorLoopLate
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations:
              summary: 'The event loop of a runs 4.956s late.'
              description: 'The process is not getting enough CPU time, or its machine is swapping. Leases may be renewed too late.'
              runbook: 'docs/operations.md#supervisorlooplate'
  - name: SupervisorLoopLate is silent
    interval: 1m
    input_series:
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="0.001"}'
        values: '0+100x60'
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="1"}'
        values: '0+120x60'
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="5"}'
        values: '0+120x60'
      - series: 'supervisor_loop_lag_seconds_bucket{job="s",instance="a",le="+Inf"}'
        values: '0+120x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorLoopLate
        exp_alerts: []
  - name: SupervisorLogLinesDropped fires
    interval: 1m
    input_series:
      - series: 'supervisor_log_lines_dropped_total{job="s",instance="a"}'
        values: '0x20 5x40'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorLogLinesDropped
        exp_alerts:
          - exp_labels: {job: s, instance: a, severity: warning}
            exp_annotations:
              summary: 'a dropped log lines.'
              description: 'The process that reads standard error is too slow. The supervisor drops log lines rather than wait for it.'
              runbook: 'docs/operations.md#supervisorloglinesdropped'
  - name: SupervisorLogLinesDropped is silent
    interval: 1m
    input_series:
      - series: 'supervisor_log_lines_dropped_total{job="s",instance="a"}'
        values: '5x60'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorLogLinesDropped
        exp_alerts: []
  - name: SupervisorJobsWaiting fires
    interval: 1m
    input_series:
      - series: 'supervisor_queue_oldest_seconds{job="s",instance="a",queue="mail",status="due"}'
        values: '0+60x60'
      - series: 'supervisor_queue_oldest_seconds{job="s",instance="b",queue="mail",status="due"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorJobsWaiting
        exp_alerts:
          - exp_labels: {job: s, queue: mail, severity: warning}
            exp_annotations:
              summary: 'A job in queue mail has waited for 30m 0s.'
              description: 'The oldest due job in the queue is more than 5 minutes overdue, and this has lasted for 5 minutes. There may be too few workers or slots, no supervisor for this queue, or a concurrency or rate limit on the queue.'
              runbook: 'docs/operations.md#supervisorjobswaiting'
  - name: SupervisorJobsWaiting is silent
    interval: 1m
    input_series:
      - series: 'supervisor_queue_oldest_seconds{job="s",instance="a",queue="mail",status="due"}'
        values: '200x60'
      - series: 'supervisor_queue_oldest_seconds{job="s",instance="a",queue="mail",status="running"}'
        values: '4000x60'
      - series: 'supervisor_queue_oldest_seconds{job="s",instance="a",queue="paused",status="due"}'
        values: '0+60x60'
      - series: 'supervisor_queue_paused{job="s",instance="a",queue="paused"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorJobsWaiting
        exp_alerts: []
  - name: SupervisorQueueUnserved fires
    interval: 1m
    input_series:
      - series: 'supervisor_queue_unserved{job="s",instance="a",queue="video"}'
        values: '1x20'
      - series: 'supervisor_queue_unserved{job="s",instance="b",queue="video"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: SupervisorQueueUnserved
        exp_alerts:
          - exp_labels: {job: s, queue: video, severity: info}
            exp_annotations:
              summary: 'No supervisor serves queue video.'
              description: 'Jobs are due in the queue, but every running supervisor leaves it out. Run `supervisor status` to see who serves which queues.'
              runbook: 'docs/operations.md#supervisorqueueunserved'
  - name: SupervisorQueueUnserved is silent
    interval: 1m
    input_series:
      - series: 'supervisor_queue_unserved{job="s",instance="a",queue="video"}'
        values: '0x5 1x3 0x12'
    alert_rule_test:
      - eval_time: 9m
        alertname: SupervisorQueueUnserved
        exp_alerts: []
  - name: SupervisorQueuePaused fires
    interval: 1m
    input_series:
      - series: 'supervisor_queue_paused_seconds{job="s",instance="a",queue="mail"}'
        values: '3660x120'
    alert_rule_test:
      - eval_time: 90m
        alertname: SupervisorQueuePaused
        exp_alerts:
          - exp_labels: {job: s, queue: mail, severity: info}
            exp_annotations:
              summary: 'Queue mail has been paused for 1h 1m 0s.'
              description: 'Workers claim no jobs from this queue until you run `supervisor queues resume`. While it is paused, its backlog does not trigger SupervisorJobsWaiting.'
              runbook: 'docs/operations.md#supervisorqueuepaused'
  - name: SupervisorQueuePaused is silent
    interval: 1m
    input_series:
      - series: 'supervisor_queue_paused_seconds{job="s",instance="a",queue="mail"}'
        values: '0x30 3500x20 0x70'
    alert_rule_test:
      - eval_time: 90m
        alertname: SupervisorQueuePaused
        exp_alerts: []
  - name: SupervisorJobsDead fires
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="mail",kind="m",outcome="dead"}'
        values: '0x20 3x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorJobsDead
        exp_alerts:
          - exp_labels: {job: s, queue: mail, kind: m, severity: warning}
            exp_annotations:
              summary: 'Jobs of kind m are dead.'
              description: '3 jobs failed permanently in the last 15 minutes, and will not be retried automatically. Check their errors, fix the cause, and retry the jobs if they are still needed.'
              runbook: 'docs/operations.md#supervisorjobsdead'
  - name: SupervisorJobsDead is silent
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="mail",kind="m",outcome="dead"}'
        values: '3x60'
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="mail",kind="m",outcome="failed"}'
        values: '0+9x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorJobsDead
        exp_alerts: []
  - name: SupervisorJobsDead is silent for a workflow that has failed because of its child job
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="mail",kind="batch",outcome="dead"}'
        values: '0x20 3x40'
      - series: 'supervisor_recent_dead_jobs{job="s",instance="a",queue="mail",kind="batch"}'
        values: '_x21 0x14'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorJobsDead
        exp_alerts: []
  - name: SupervisorJobsFailing fires
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="q",kind="m",outcome="failed"}'
        values: '0+6x60'
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="q",kind="m",outcome="done"}'
        values: '0+2x60'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorJobsFailing
        exp_alerts:
          - exp_labels: {job: s, kind: m, severity: warning}
            exp_annotations:
              summary: '75% of the runs of m fail.'
              description: 'The jobs are retried until their attempts are used up. A service that they depend on is probably down.'
              runbook: 'docs/operations.md#supervisorjobsfailing'
  - name: SupervisorJobsFailing is silent
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="q",kind="m",outcome="failed"}'
        values: '0+2x60'
      - series: 'supervisor_jobs_total{job="s",instance="a",queue="q",kind="m",outcome="done"}'
        values: '0+6x60'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorJobsFailing
        exp_alerts: []
  - name: SupervisorNewFailure fires once for all services, and is silent for known failures
    interval: 1m
    input_series:
      - series: 'supervisor_failures{job="s",instance="a",seen="new"}'
        values: '0x10 2x20'
      - series: 'supervisor_failures{job="s",instance="b",seen="new"}'
        values: '0x10 2x20'
      - series: 'supervisor_failures{job="s",instance="a",seen="recent"}'
        values: '5x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: SupervisorNewFailure
        exp_alerts: []
      - eval_time: 12m
        alertname: SupervisorNewFailure
        exp_alerts:
          - exp_labels: {job: s, severity: info}
            exp_annotations:
              summary: 'New kinds of failure in the last hour: 2.'
              description: 'Jobs are failing with an error that no stored job had before, possibly because of a deploy. `supervisor jobs failures` shows when each failure first occurred.'
              runbook: 'docs/operations.md#supervisornewfailure'
  - name: SupervisorUnknownKinds fires
    interval: 1m
    input_series:
      - series: 'supervisor_unknown_kinds_total{job="s",instance="a"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorUnknownKinds
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Jobs wait, but no worker has a handler for them.'
              description: 'A deploy is incomplete, or a handler was removed. The jobs are returned to the queue in case another worker has the handler, and are marked dead after SUPERVISOR_UNKNOWN_KIND_LIMIT_S.'
              runbook: 'docs/operations.md#supervisorunknownkinds'
  - name: SupervisorUnknownKinds is silent
    interval: 1m
    input_series:
      - series: 'supervisor_unknown_kinds_total{job="s",instance="a"}'
        values: '0 0 4x58'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorUnknownKinds
        exp_alerts: []
  - name: SupervisorSlotsFull fires
    interval: 1m
    input_series:
      - series: 'supervisor_slots_busy{job="s",instance="a"}'
        values: '20x60'
      - series: 'supervisor_slots{job="s",instance="a"}'
        values: '20x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorSlotsFull
        exp_alerts:
          - exp_labels: {job: s, severity: info}
            exp_annotations:
              summary: '100% of all slots are busy.'
              description: 'The next burst of jobs has to wait. Raise SUPERVISOR_CONCURRENCY, SUPERVISOR_PROCESSES or the number of instances.'
              runbook: 'docs/operations.md#supervisorslotsfull'
  - name: SupervisorSlotsFull is silent
    interval: 1m
    input_series:
      - series: 'supervisor_slots_busy{job="s",instance="a"}'
        values: '15x60'
      - series: 'supervisor_slots{job="s",instance="a"}'
        values: '20x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorSlotsFull
        exp_alerts: []
  - name: SupervisorWorkersCrash fires
    interval: 1m
    input_series:
      - series: 'supervisor_crashes_total{job="s",instance="a",signal="SIGSEGV"}'
        values: '0x20 2x40'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorWorkersCrash
        exp_alerts:
          - exp_labels: {job: s, instance: a, signal: SIGSEGV, severity: warning}
            exp_annotations:
              summary: 'Workers of a crash: SIGSEGV.'
              description: '2 workers crashed in 10 minutes. The log shows which job each worker was running. By default, a job is marked dead after three crashes.'
              runbook: 'docs/operations.md#supervisorworkerscrash'
  - name: SupervisorWorkersCrash is silent
    interval: 1m
    input_series:
      - series: 'supervisor_crashes_total{job="s",instance="a",signal="SIGSEGV"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorWorkersCrash
        exp_alerts: []
  - name: SupervisorReaperActive fires
    interval: 1m
    input_series:
      - series: 'supervisor_reaped_total{job="s",instance="a"}'
        values: '0x20 4x40'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorReaperActive
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Leases expired, and their jobs were queued again.'
              description: 'This happened to 4 jobs in 10 minutes. It counts as a crash for each job. A supervisor or its machine was lost, or could not reach the database for the duration of a lease.'
              runbook: 'docs/operations.md#supervisorreaperactive'
  - name: SupervisorReaperActive is silent
    interval: 1m
    input_series:
      - series: 'supervisor_reaped_total{job="s",instance="a"}'
        values: '4x60'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorReaperActive
        exp_alerts: []
  - name: SupervisorLeasesLost fires
    interval: 1m
    input_series:
      - series: 'supervisor_leases_lost_total{job="s",instance="a"}'
        values: '0x20 1x40'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorLeasesLost
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Results were dropped, because the leases of their jobs had expired.'
              description: 'This happened to 1 runs in 10 minutes, and their jobs ran a second time. The leases were renewed too late: see the log. If outages of this length are normal, raise SUPERVISOR_LEASE_S.'
              runbook: 'docs/operations.md#supervisorleaseslost'
  - name: SupervisorLeasesLost is silent
    interval: 1m
    input_series:
      - series: 'supervisor_leases_lost_total{job="s",instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 25m
        alertname: SupervisorLeasesLost
        exp_alerts: []
  - name: SupervisorOldSnapshot fires
    interval: 1m
    input_series:
      - series: 'supervisor_oldest_snapshot_seconds{job="s",instance="a",owner="session"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOldSnapshot
        exp_alerts:
          - exp_labels: {job: s, owner: session, severity: warning}
            exp_annotations:
              summary: 'A transaction (session) is 30m 0s old.'
              description: 'Until the transaction ends, vacuum cannot remove dead rows from any table of this database, and queries become slower. `supervisor doctor` and the log (snapshot.old) name the transaction.'
              runbook: 'docs/operations.md#supervisoroldsnapshot'
  - name: SupervisorOldSnapshot is silent
    interval: 1m
    input_series:
      - series: 'supervisor_oldest_snapshot_seconds{job="s",instance="a",owner="session"}'
        values: '0 300 600 0 300 600 0x54'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOldSnapshot
        exp_alerts: []
  - name: SupervisorReplicaHoldsBack fires
    interval: 1m
    input_series:
      - series: 'supervisor_oldest_snapshot_transactions{job="s",instance="a",owner="slot"}'
        values: '2000000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorReplicaHoldsBack
        exp_alerts:
          - exp_labels: {job: s, owner: slot, severity: warning}
            exp_annotations:
              summary: 'A replica (slot) holds back vacuum by 2M transactions.'
              description: 'Either no client is reading the replication slot, or the replica has a long-running query (hot_standby_feedback). Vacuum cannot remove dead rows until this is fixed.'
              runbook: 'docs/operations.md#supervisorreplicaholdsback'
  - name: SupervisorReplicaHoldsBack is silent
    interval: 1m
    input_series:
      - series: 'supervisor_oldest_snapshot_transactions{job="s",instance="a",owner="slot"}'
        values: '20x60'
      - series: 'supervisor_oldest_snapshot_transactions{job="s",instance="a",owner="session"}'
        values: '2000000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorReplicaHoldsBack
        exp_alerts: []
  - name: SupervisorSlotKeepsLog fires
    interval: 1m
    input_series:
      - series: 'supervisor_replication_slot_bytes{job="s",instance="a"}'
        values: '20000000000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorSlotKeepsLog
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'A replication slot keeps 18.63GiB of write-ahead log.'
              description: 'The disk of the database fills up until a client reads the slot, or until you drop the slot.'
              runbook: 'docs/operations.md#supervisorslotkeepslog'
  - name: SupervisorSlotKeepsLog is silent
    interval: 1m
    input_series:
      - series: 'supervisor_replication_slot_bytes{job="s",instance="a"}'
        values: '1000000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorSlotKeepsLog
        exp_alerts: []
  - name: SupervisorDeadRows fires
    interval: 1m
    input_series:
      - series: 'supervisor_table_dead_rows{job="s",instance="a",table="job"}'
        values: '500000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorDeadRows
        exp_alerts:
          - exp_labels: {job: s, table: job, severity: warning}
            exp_annotations:
              summary: 'Table job has 500k dead rows.'
              description: 'Vacuum does not keep up, or something holds it back. See SupervisorOldSnapshot. Check that autovacuum is on and has a free worker.'
              runbook: 'docs/operations.md#supervisordeadrows'
  - name: SupervisorDeadRows is silent
    interval: 1m
    input_series:
      - series: 'supervisor_table_dead_rows{job="s",instance="a",table="job"}'
        values: '9000x60'
      - series: 'supervisor_table_dead_rows{job="s",instance="a",table="history"}'
        values: '900000x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorDeadRows
        exp_alerts: []
  - name: SupervisorTableBloat fires
    interval: 1m
    input_series:
      - series: 'supervisor_table_bloat_bytes{job="s",instance="a",table="job"}'
        values: '3000000000x120'
    alert_rule_test:
      - eval_time: 90m
        alertname: SupervisorTableBloat
        exp_alerts:
          - exp_labels: {job: s, table: job, severity: warning}
            exp_annotations:
              summary: 'Table job is 2.794GiB larger than its rows need.'
              description: 'Usually a backlog or an old snapshot has caused this. New rows use the free space again. Only rewriting the table (pg_repack, vacuum full) returns the space to the operating system.'
              runbook: 'docs/operations.md#supervisortablebloat'
  - name: SupervisorTableBloat is silent
    interval: 1m
    input_series:
      - series: 'supervisor_table_bloat_bytes{job="s",instance="a",table="job"}'
        values: '3000000x120'
    alert_rule_test:
      - eval_time: 90m
        alertname: SupervisorTableBloat
        exp_alerts: []
  - name: SupervisorIndexBloat fires
    interval: 1m
    input_series:
      - series: 'supervisor_index_bloat_bytes{job="s",instance="a",index="job_lane"}'
        values: '3000000000x300'
    alert_rule_test:
      - eval_time: 240m
        alertname: SupervisorIndexBloat
        exp_alerts:
          - exp_labels: {job: s, index: job_lane, severity: warning}
            exp_annotations:
              summary: 'Index job_lane is 2.794GiB larger than its entries need.'
              description: 'Supervisors normally rebuild bloated indexes automatically, but could not rebuild this one. The log gives the reason (rebuild.waits, rebuild.refused, rebuild.failed).'
              runbook: 'docs/operations.md#supervisorindexbloat'
  - name: SupervisorIndexBloat is silent
    interval: 1m
    input_series:
      - series: 'supervisor_index_bloat_bytes{job="s",instance="a",index="job_lane"}'
        values: '3000000x120'
    alert_rule_test:
      - eval_time: 240m
        alertname: SupervisorIndexBloat
        exp_alerts: []
  - name: SupervisorNotificationQueue fires
    interval: 1m
    input_series:
      - series: 'supervisor_notification_queue_ratio{job="s",instance="a"}'
        values: '0.5x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNotificationQueue
        exp_alerts:
          - exp_labels: {job: s, severity: critical}
            exp_annotations:
              summary: 'The notification queue of the server is 50% full.'
              description: 'A session that uses LISTEN does not read its notifications, or has a transaction open. At 100%, every commit that sends a notification fails, and so does enqueueing.'
              runbook: 'docs/operations.md#supervisornotificationqueue'
  - name: SupervisorNotificationQueue is silent
    interval: 1m
    input_series:
      - series: 'supervisor_notification_queue_ratio{job="s",instance="a"}'
        values: '0.001x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNotificationQueue
        exp_alerts: []
  - name: SupervisorConnectionsShort fires
    interval: 1m
    input_series:
      - series: 'supervisor_database_connections{job="s",instance="a"}'
        values: '95x60'
      - series: 'supervisor_database_connections_limit{job="s",instance="a"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorConnectionsShort
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: '95% of the connections of the server are in use.'
              description: 'The server will soon refuse new connections. A supervisor that loses a connection may then not get a new one.'
              runbook: 'docs/operations.md#supervisorconnectionsshort'
  - name: SupervisorConnectionsShort is silent
    interval: 1m
    input_series:
      - series: 'supervisor_database_connections{job="s",instance="a"}'
        values: '50x60'
      - series: 'supervisor_database_connections_limit{job="s",instance="a"}'
        values: '100x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorConnectionsShort
        exp_alerts: []
  - name: SupervisorOutboxLag fires
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_oldest_seconds{job="s",instance="a"}'
        values: '300x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxLag
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'An event has waited 5m 0s to be published.'
              description: 'No relay is running, the relay is too slow, the broker is down, or a parked event with the same key is blocking this event. `supervisor outbox status` shows the cause.'
              runbook: 'docs/operations.md#supervisoroutboxlag'
  - name: SupervisorOutboxLag is silent
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_oldest_seconds{job="s",instance="a"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxLag
        exp_alerts: []
  - name: SupervisorOutboxUnled fires
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_unled_parts{job="s",instance="a"}'
        values: '64x60'
      - series: 'supervisor_outbox_pending{job="s",instance="a"}'
        values: '5x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxUnled
        exp_alerts:
          - exp_labels: {job: s, severity: critical}
            exp_annotations:
              summary: '64 of the 64 outbox partitions have no relay.'
              description: 'Events in these partitions are not being published. No relay is running, or none can reach the database.'
              runbook: 'docs/operations.md#supervisoroutboxunled'
  - name: SupervisorOutboxUnled is silent
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_unled_parts{job="s",instance="a"}'
        values: '0x60'
      - series: 'supervisor_outbox_pending{job="s",instance="a"}'
        values: '5x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxUnled
        exp_alerts: []
  - name: SupervisorOutboxParked fires
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_parked{job="s",instance="a"}'
        values: '3x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxParked
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: '3 events are parked, because the broker rejected them.'
              description: 'Parked events are not published until you replay them, and later events with the same keys wait. `supervisor outbox list` gives the reasons.'
              runbook: 'docs/operations.md#supervisoroutboxparked'
  - name: SupervisorOutboxParked is silent
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_parked{job="s",instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorOutboxParked
        exp_alerts: []
  - name: SupervisorBrokerAway fires
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_relays{job="s",instance="a",broker="down"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorBrokerAway
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: '2 relays cannot reach their broker.'
              description: 'Events accumulate in the outbox. No event is lost, and the outage does not use up attempts. The relays resume when the broker is back.'
              runbook: 'docs/operations.md#supervisorbrokeraway'
  - name: SupervisorBrokerAway is silent
    interval: 1m
    input_series:
      - series: 'supervisor_outbox_relays{job="s",instance="a",broker="down"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorBrokerAway
        exp_alerts: []
  - name: SupervisorConsumerCutOff fires
    interval: 1m
    input_series:
      - series: 'supervisor_consumers{job="s",instance="a",broker="down"}'
        values: '1x60'
      - series: 'supervisor_consumers{job="s",instance="b",broker="down"}'
        values: '1x60'
      - series: 'supervisor_consumers{job="s",instance="c",broker="down"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorConsumerCutOff
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: '2 consumers cannot reach their broker.'
              description: 'Events wait at the broker and do not become jobs. The consumers resume when the broker is back. The broker.unreachable log event gives the reason.'
              runbook: 'docs/operations.md#supervisorconsumercutoff'
  - name: SupervisorConsumerCutOff is silent
    interval: 1m
    input_series:
      - series: 'supervisor_consumers{job="s",instance="a",broker="down"}'
        values: '0x10 1 0x49'
    alert_rule_test:
      - eval_time: 11m
        alertname: SupervisorConsumerCutOff
        exp_alerts: []
      - eval_time: 30m
        alertname: SupervisorConsumerCutOff
        exp_alerts: []
  - name: SupervisorInboxParked fires
    interval: 1m
    input_series:
      - series: 'supervisor_inbox_parked{job="s",instance="a"}'
        values: '1x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorInboxParked
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: '1 events from a broker could not be turned into jobs.'
              description: 'The inbox_parked table holds each event with the reason: it is not JSON, its topic is not mapped to a kind, or the job was rejected.'
              runbook: 'docs/operations.md#supervisorinboxparked'
  - name: SupervisorInboxParked is silent
    interval: 1m
    input_series:
      - series: 'supervisor_inbox_parked{job="s",instance="a"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorInboxParked
        exp_alerts: []
  - name: SupervisorScheduleLate fires
    interval: 1m
    input_series:
      - series: 'supervisor_schedule_overdue_seconds{job="s",instance="a"}'
        values: '90x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorScheduleLate
        exp_alerts:
          - exp_labels: {job: s, severity: critical}
            exp_annotations:
              summary: 'A schedule was due 1m 30s ago and has not fired.'
              description: 'A supervisor is running, but it cannot write to the database, or the database rejects the job. `supervisor schedules list` shows which schedule is late.'
              runbook: 'docs/operations.md#supervisorschedulelate'
  - name: SupervisorScheduleLate is silent
    interval: 1m
    input_series:
      - series: 'supervisor_schedule_overdue_seconds{job="s",instance="a"}'
        values: '30x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorScheduleLate
        exp_alerts: []
  - name: SupervisorScheduleBroken fires
    interval: 1m
    input_series:
      - series: 'supervisor_schedules{job="s",instance="a",state="broken"}'
        values: '2x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorScheduleBroken
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Schedules that cannot fire: 2.'
              description: 'The running supervisors cannot use the cron expression or the time zone. `supervisor schedules list` gives the reasons.'
              runbook: 'docs/operations.md#supervisorschedulebroken'
  - name: SupervisorScheduleBroken is silent
    interval: 1m
    input_series:
      - series: 'supervisor_schedules{job="s",instance="a",state="broken"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorScheduleBroken
        exp_alerts: []
  - name: SupervisorGateWaiting fires
    interval: 1m
    input_series:
      - series: 'supervisor_gate_oldest_seconds{job="s",instance="a",gate="order"}'
        values: '3720x60'
      - series: 'supervisor_gate_oldest_seconds{job="s",instance="b",gate="order"}'
        values: '3700x60'
      - series: 'supervisor_gate_oldest_seconds{job="s",instance="a",gate="rate"}'
        values: '10x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorGateWaiting
        exp_alerts:
          - exp_labels: {job: s, gate: order, severity: warning}
            exp_annotations:
              summary: 'A job has been blocked (order) for 1h 2m 0s.'
              description: 'The job is due, but is blocked by a prerequisite job, by an earlier or dead job with the same ordering key, or by a concurrency or rate limit. Run `supervisor doctor` to find the blocking keys and jobs, or `supervisor jobs show` to see what one job is waiting for.'
              runbook: 'docs/operations.md#supervisorgatewaiting'
  - name: SupervisorGateWaiting is silent
    interval: 1m
    input_series:
      - series: 'supervisor_gate_oldest_seconds{job="s",instance="a",gate="order"}'
        values: '600x20 3700x3 0x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorGateWaiting
        exp_alerts: []
  - name: SupervisorProviderAway fires
    interval: 1m
    input_series:
      - series: 'supervisor_need_closed_seconds{job="s",instance="a",need="stripe"}'
        values: '0+60x60'
    alert_rule_test:
      - eval_time: 10m
        alertname: SupervisorProviderAway
        exp_alerts:
          - exp_labels: {job: s, need: stripe, severity: warning}
            exp_annotations:
              summary: 'Jobs have waited for stripe for 10m 0s.'
              description: 'This dependency is unavailable, or an operator has closed it. Its jobs wait without using up attempts, and run when it recovers. `supervisor needs list` shows the error.'
              runbook: 'docs/operations.md#supervisorprovideraway'
  - name: SupervisorProviderAway is silent
    interval: 1m
    input_series:
      - series: 'supervisor_need_closed_seconds{job="s",instance="a",need="stripe"}'
        values: '0+60x4 _x56'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorProviderAway
        exp_alerts: []
  - name: SupervisorJobStuck fires
    interval: 1m
    input_series:
      - series: 'supervisor_stuck_jobs{job="s",instance="a",kind="report"}'
        values: '0x5 2x20'
      - series: 'supervisor_stuck_jobs{job="s",instance="b",kind="report"}'
        values: '0x5 2x20'
      - series: 'supervisor_stuck_jobs{job="s",instance="a",kind="mail"}'
        values: '0x26'
    alert_rule_test:
      - eval_time: 9m
        alertname: SupervisorJobStuck
        exp_alerts:
          - exp_labels: {job: s, kind: report, severity: warning}
            exp_annotations:
              summary: 'Jobs of kind report may be stuck: 2.'
              description: 'The jobs have shown no progress for far longer than the usual run time of their kind. `supervisor doctor` lists them, and `supervisor jobs stack` shows the stack trace of a job.'
              runbook: 'docs/operations.md#supervisorjobstuck'
  - name: SupervisorJobStuck is silent
    interval: 1m
    input_series:
      - series: 'supervisor_stuck_jobs{job="s",instance="a",kind="report"}'
        values: '0x5 1 1 0x20'
    alert_rule_test:
      - eval_time: 7m
        alertname: SupervisorJobStuck
        exp_alerts: []
      - eval_time: 10m
        alertname: SupervisorJobStuck
        exp_alerts: []
  - name: SupervisorCompensationsHeld fires
    interval: 1m
    input_series:
      - series: 'supervisor_held_compensations{job="s",instance="a",kind="order"}'
        values: '6x600'
    alert_rule_test:
      - eval_time: 9h
        alertname: SupervisorCompensationsHeld
        exp_alerts:
          - exp_labels: {job: s, kind: order, severity: warning}
            exp_annotations:
              summary: 'Dead workflows of kind order need a decision: 6.'
              description: 'The deployed code does not match their recorded steps. Nothing has been compensated, and they hold their keys. Deploy the right code and retry them, or reverse them with `supervisor jobs compensate`.'
              runbook: 'docs/operations.md#supervisorcompensationsheld'
  - name: SupervisorCompensationsHeld is silent
    interval: 1m
    input_series:
      - series: 'supervisor_held_compensations{job="s",instance="a",kind="order"}'
        values: '6x10 0x30'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorCompensationsHeld
        exp_alerts: []
  - name: SupervisorStepWaiting fires
    interval: 1m
    input_series:
      - series: 'supervisor_waiting_oldest_seconds{job="s",instance="a",waits_for="signal"}'
        values: '691200x60'
      - series: 'supervisor_waiting_oldest_seconds{job="s",instance="b",waits_for="signal"}'
        values: '691100x60'
      - series: 'supervisor_waiting_oldest_seconds{job="s",instance="a",waits_for="jobs"}'
        values: '600x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorStepWaiting
        exp_alerts:
          - exp_labels: {job: s, waits_for: signal, severity: warning}
            exp_annotations:
              summary: 'A workflow has waited in a step (signal) for 8d 0h 0m 0s.'
              description: 'The workflow resumes when its signal or message arrives, or when its child jobs finish. The signal may never have been sent or may have a different name, or a child job may be unable to run. `supervisor jobs show` shows what the workflow is waiting for.'
              runbook: 'docs/operations.md#supervisorstepwaiting'
  - name: SupervisorStepWaiting is silent
    interval: 1m
    input_series:
      - series: 'supervisor_waiting_oldest_seconds{job="s",instance="a",waits_for="signal"}'
        values: '500000x20 604900x3 0x40'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorStepWaiting
        exp_alerts: []
  - name: SupervisorGatesUnlooked fires
    interval: 1m
    input_series:
      - series: 'supervisor_gate_late_seconds{job="s",instance="a"}'
        values: '90x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorGatesUnlooked
        exp_alerts:
          - exp_labels: {job: s, severity: critical}
            exp_annotations:
              summary: 'No supervisor has checked blocked jobs for 1m 30s.'
              description: 'Jobs are still blocked even though they could run. The check that unblocks them is not running, is failing or is slow. The log gives the reason.'
              runbook: 'docs/operations.md#supervisorgatesunlooked'
  - name: SupervisorGatesUnlooked is silent
    interval: 1m
    input_series:
      - series: 'supervisor_gate_late_seconds{job="s",instance="a"}'
        values: '30x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorGatesUnlooked
        exp_alerts: []
  - name: SupervisorUpkeepLate fires
    interval: 1m
    input_series:
      - series: 'supervisor_upkeep_late_seconds{job="s",instance="a",chore="dead"}'
        values: '2400x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorUpkeepLate
        exp_alerts:
          - exp_labels: {job: s, chore: dead, severity: warning}
            exp_annotations:
              summary: 'The maintenance task dead has not caught up for 40m 0s.'
              description: 'The task is failing, or the database cannot keep up with it. As a result, tables grow or jobs stay blocked.'
              runbook: 'docs/operations.md#supervisorupkeeplate'
  - name: SupervisorUpkeepLate is silent
    interval: 1m
    input_series:
      - series: 'supervisor_upkeep_late_seconds{job="s",instance="a",chore="dead"}'
        values: '600x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorUpkeepLate
        exp_alerts: []
  - name: SupervisorItemSetAside fires
    interval: 1m
    input_series:
      - series: 'supervisor_set_aside_seconds{job="s",instance="a",item="rate api"}'
        values: '20 80 320x5 900x53'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorItemSetAside
        exp_alerts:
          - exp_labels: {job: s, item: rate api, severity: warning}
            exp_annotations:
              summary: 'Maintenance keeps failing on rate api.'
              description: 'Maintenance skips that job or key and continues with the rest. The upkeep.set_aside log event gives the error.'
              runbook: 'docs/operations.md#supervisoritemsetaside'
  - name: SupervisorItemSetAside is silent
    interval: 1m
    input_series:
      - series: 'supervisor_set_aside_seconds{job="s",instance="a",item="rate api"}'
        values: '_x35 20 80 320x5 _x15'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorItemSetAside
        exp_alerts: []
  - name: SupervisorJobsInterrupted fires
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",kind="report",outcome="interrupted"}'
        values: '0+1x420'
    alert_rule_test:
      - eval_time: 410m
        alertname: SupervisorJobsInterrupted
        exp_alerts:
          - exp_labels: {job: s, kind: report, severity: warning}
            exp_annotations:
              summary: 'Jobs of kind report have been interrupted in each of the last six hours.'
              description: 'An interruption does not count as an attempt. If supervisors always stop before a job can finish, the job restarts forever.'
              runbook: 'docs/operations.md#supervisorjobsinterrupted'
  - name: SupervisorJobsInterrupted is silent
    interval: 1m
    input_series:
      - series: 'supervisor_jobs_total{job="s",instance="a",kind="report",outcome="interrupted"}'
        values: '0+1x120 120x300'
    alert_rule_test:
      - eval_time: 410m
        alertname: SupervisorJobsInterrupted
        exp_alerts: []
  - name: SupervisorAbsent names the one database that has lost its services
    interval: 1m
    input_series:
      - series: 'supervisor_ready{job="s",instance="a",database="eu"}'
        values: '1x60'
      - series: 'supervisor_ready{job="s",instance="b",database="us"}'
        values: '1x10 stale'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorAbsent
        exp_alerts:
          - exp_labels: {database: us, severity: critical}
            exp_annotations:
              summary: 'us: Prometheus sees no supervisor.'
              description: 'Either no supervisor is running, or Prometheus cannot reach the health port of any supervisor. Jobs may be piling up unnoticed.'
              runbook: 'docs/operations.md#supervisorabsent'
  - name: SupervisorNoWorker is not silenced by the workers of another database
    interval: 1m
    input_series:
      - series: 'supervisor_workers{job="s",instance="a",database="eu",state="ready"}'
        values: '4x60'
      - series: 'supervisor_workers{job="s",instance="b",database="us",state="ready"}'
        values: '0x60'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorNoWorker
        exp_alerts:
          - exp_labels: {job: s, database: us, severity: critical}
            exp_annotations:
              summary: 'us: No worker is ready.'
              description: 'None of the instances of s has a ready worker, so no jobs are running.'
              runbook: 'docs/operations.md#supervisornoworker'
  - name: SupervisorLogLinesDropped fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_log_lines_dropped{job="s",instance="a",supervisor="web-1"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_log_lines_dropped{job="s",instance="b",supervisor="web-1"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorLogLinesDropped
        exp_alerts:
          - exp_labels: {job: s, instance: web-1, severity: warning}
            exp_annotations:
              summary: 'web-1 dropped log lines.'
              description: 'The process that reads standard error is too slow. The supervisor drops log lines rather than wait for it.'
              runbook: 'docs/operations.md#supervisorloglinesdropped'
      - eval_time: 25m
        alertname: SupervisorLogLinesDropped
        exp_alerts: []
  - name: SupervisorJobsInterrupted fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_interruptions{job="s",instance="a",kind="export"}'
        values: '1x400 0x10'
      - series: 'supervisor_recent_interruptions{job="s",instance="b",kind="export"}'
        values: '1x400 0x10'
    alert_rule_test:
      - eval_time: 400m
        alertname: SupervisorJobsInterrupted
        exp_alerts:
          - exp_labels: {job: s, kind: export, severity: warning}
            exp_annotations:
              summary: 'Jobs of kind export have been interrupted in each of the last six hours.'
              description: 'An interruption does not count as an attempt. If supervisors always stop before a job can finish, the job restarts forever.'
              runbook: 'docs/operations.md#supervisorjobsinterrupted'
      - eval_time: 405m
        alertname: SupervisorJobsInterrupted
        exp_alerts: []
  - name: SupervisorJobsDead fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_dead_jobs{job="s",instance="a",queue="q",kind="export"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_dead_jobs{job="s",instance="b",queue="q",kind="export"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorJobsDead
        exp_alerts:
          - exp_labels: {job: s, queue: q, kind: export, severity: warning}
            exp_annotations:
              summary: 'Jobs of kind export are dead.'
              description: '1 jobs failed permanently in the last 15 minutes, and will not be retried automatically. Check their errors, fix the cause, and retry the jobs if they are still needed.'
              runbook: 'docs/operations.md#supervisorjobsdead'
      - eval_time: 25m
        alertname: SupervisorJobsDead
        exp_alerts: []
  - name: SupervisorUnknownKinds fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_unknown_kinds{job="s",instance="a"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_unknown_kinds{job="s",instance="b"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorUnknownKinds
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Jobs wait, but no worker has a handler for them.'
              description: 'A deploy is incomplete, or a handler was removed. The jobs are returned to the queue in case another worker has the handler, and are marked dead after SUPERVISOR_UNKNOWN_KIND_LIMIT_S.'
              runbook: 'docs/operations.md#supervisorunknownkinds'
      - eval_time: 25m
        alertname: SupervisorUnknownKinds
        exp_alerts: []
  - name: SupervisorWorkersCrash fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_crashes{job="s",instance="a",supervisor="web-1",signal="SIGSEGV"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_crashes{job="s",instance="b",supervisor="web-1",signal="SIGSEGV"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorWorkersCrash
        exp_alerts:
          - exp_labels: {job: s, instance: web-1, signal: SIGSEGV, severity: warning}
            exp_annotations:
              summary: 'Workers of web-1 crash: SIGSEGV.'
              description: '1 workers crashed in 10 minutes. The log shows which job each worker was running. By default, a job is marked dead after three crashes.'
              runbook: 'docs/operations.md#supervisorworkerscrash'
      - eval_time: 25m
        alertname: SupervisorWorkersCrash
        exp_alerts: []
  - name: SupervisorReaperActive fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_reaped{job="s",instance="a"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_reaped{job="s",instance="b"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorReaperActive
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Leases expired, and their jobs were queued again.'
              description: 'This happened to 1 jobs in 10 minutes. It counts as a crash for each job. A supervisor or its machine was lost, or could not reach the database for the duration of a lease.'
              runbook: 'docs/operations.md#supervisorreaperactive'
      - eval_time: 25m
        alertname: SupervisorReaperActive
        exp_alerts: []
  - name: SupervisorLeasesLost fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_recent_leases_lost{job="s",instance="a"}'
        values: '1x20 0x10'
      - series: 'supervisor_recent_leases_lost{job="s",instance="b"}'
        values: '1x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorLeasesLost
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Results were dropped, because the leases of their jobs had expired.'
              description: 'This happened to 1 runs in 10 minutes, and their jobs ran a second time. The leases were renewed too late: see the log. If outages of this length are normal, raise SUPERVISOR_LEASE_S.'
              runbook: 'docs/operations.md#supervisorleaseslost'
      - eval_time: 25m
        alertname: SupervisorLeasesLost
        exp_alerts: []
  - name: SupervisorKindPaused fires once for what all supervisors read from the database, and resolves
    interval: 1m
    input_series:
      - series: 'supervisor_kind_paused_seconds{job="s",instance="a",kind="export"}'
        values: '7200x20 0x10'
      - series: 'supervisor_kind_paused_seconds{job="s",instance="b",kind="export"}'
        values: '7200x20 0x10'
    alert_rule_test:
      - eval_time: 20m
        alertname: SupervisorKindPaused
        exp_alerts:
          - exp_labels: {job: s, kind: export, severity: info}
            exp_annotations:
              summary: 'Kind export has been paused for 2h 0m 0s.'
              description: 'Workers claim no jobs of this kind until you run `supervisor kinds resume`. While it is paused, its backlog does not trigger SupervisorJobsWaiting.'
              runbook: 'docs/operations.md#supervisorkindpaused'
      - eval_time: 25m
        alertname: SupervisorKindPaused
        exp_alerts: []
  - name: An extrapolated count is rounded
    interval: 70s
    input_series:
      - series: 'supervisor_leases_lost_total{job="s",instance="a"}'
        values: '5x20 6x20'
    alert_rule_test:
      - eval_time: 30m
        alertname: SupervisorLeasesLost
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Results were dropped, because the leases of their jobs had expired.'
              description: 'This happened to 1 runs in 10 minutes, and their jobs ran a second time. The leases were renewed too late: see the log. If outages of this length are normal, raise SUPERVISOR_LEASE_S.'
              runbook: 'docs/operations.md#supervisorleaseslost'
