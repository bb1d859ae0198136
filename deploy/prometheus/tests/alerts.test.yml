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
              description: 'No supervisor runs, or Prometheus cannot reach the health port of any. Jobs may wait unnoticed.'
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
              description: 'Its page /readyz has failed for 5 minutes, although the instance is not draining. The page gives the reasons.'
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
              description: 'None of the instances of s has a ready worker. No jobs run.'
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
              description: 'Its statements have failed for a minute. It cannot claim jobs or store results. Running jobs go on until shortly before their leases expire.'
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
              description: 'It stopped them before the leases expired, so that no job runs twice at once. The jobs are queued again.'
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
              summary: 'a has not read the figures of the queues for 30m 0s.'
              description: 'Alerts on queue lengths, ages and tables do not work meanwhile. The database is down, too slow for the statement timeout, or refuses the statement. The log says which.'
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
              summary: 'Part tend of a has not succeeded for 30m 0s.'
              description: 'It keeps trying, but fails or gets no answer. The log gives the reason, under the name of the part.'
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
              description: 'Its scheduler keeps failing or is blocked, so scheduled tasks may not be sent. `supervisor doctor` gives the reason.'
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
              description: 'Jobs start late, by up to one poll interval. LISTEN goes through a transaction pooler, or its connection fails.'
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
              description: 'The process gets too little processor time, or its machine swaps. Leases may be renewed too late.'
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
              description: 'The reader of its standard error is too slow. The service does not wait for it.'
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
              description: 'For 5 minutes, the oldest due job of the queue has always waited for more than 5 minutes. There are too few workers or slots, no service takes this queue, or its limit or rate holds the jobs back.'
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
              description: 'No job is claimed from it until you run `supervisor queues resume`. Its waiting jobs raise no alert meanwhile.'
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
              description: '3 jobs died in 15 minutes. They do not run again by themselves. Look at their errors, then retry the jobs or leave them.'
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
              description: 'The jobs are retried until their attempts are used up. Probably a system that they need is down.'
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
              description: 'Jobs fail with an error that no kept job had before, perhaps since a release. `supervisor jobs failures` lists each failure with its first time.'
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
              description: 'Workers put them back for others that have one. After SUPERVISOR_UNKNOWN_KIND_LIMIT_S they are dead. A deploy is not complete, or a handler was removed.'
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
              description: '2 workers crashed in 10 minutes. The log names the job that each was running. After three crashes a job is dead.'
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
              description: 'This happened to 4 jobs in 10 minutes. Each was charged with a crash. A supervisor or its machine was lost, or could not reach the database for a whole lease.'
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
              description: 'Until it ends, vacuum cannot remove dead rows from any table of this database, and queries become slower. `supervisor doctor` and the log (snapshot.old) name the transaction.'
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
              description: 'No client reads its replication slot, or a query on the replica is very old (hot_standby_feedback). Vacuum cannot remove dead rows meanwhile.'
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
              description: 'Usually a backlog or an old snapshot has caused this. New rows use the free space again. Only a rewrite (pg_repack, vacuum full) returns it to the disk.'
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
              description: 'Supervisors rebuild such an index automatically, but could not. The log gives the reason (rebuild.waits, rebuild.refused, rebuild.failed).'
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
              description: 'No relay runs, the relay is too slow, the broker is down, or the event waits behind a parked one with the same key. `supervisor outbox status` says which.'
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
              summary: '64 of the 64 parts of the outbox have no relay.'
              description: 'Their events are not published. No relay runs, or none can reach the database.'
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
              summary: '3 events are parked, because the broker refused them.'
              description: 'They are not published until you replay them, and later events with the same keys wait. `supervisor outbox list` gives the reasons.'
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
              description: 'Events wait in the outbox, which grows meanwhile. No event is lost or charged with an attempt. The relays continue when the broker is back.'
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
              description: 'Events wait at the broker and do not become jobs. The consumers continue when the broker is back. Their log event broker.unreachable gives the reason.'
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
              summary: '1 events from a broker could not become jobs.'
              description: 'The table inbox_parked contains them with the reason: not JSON, no kind for their topic, or refused as a job.'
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
              summary: 'A cron entry was due 1m 30s ago and has not fired.'
              description: 'A supervisor runs, but cannot write to the database, or the database refuses the job. `supervisor schedules list` shows which entry it is.'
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
              summary: '2 cron entries never fire.'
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
              summary: 'A job has waited at a gate (order) for 1h 2m 0s.'
              description: 'The job is due, but a job that must end first has not ended, a dead job holds its key, or its key has more jobs than its limit or rate allows. `supervisor doctor` names such keys and jobs. `supervisor jobs show` says what one job waits for.'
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
              description: 'Jobs that need it fail for lack of it, or an operator has closed it. They wait, lose no attempts, and run when it is back. `supervisor needs list` gives the error.'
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
              description: 'They have shown no progress for far longer than this kind usually runs. `supervisor doctor` names the jobs, and `supervisor jobs stack` shows which line one is at.'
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
              summary: 'A job has waited in a step (signal) for 8d 0h 0m 0s.'
              description: 'It goes on when its signal is sent, or when the jobs that it has started have ended. Perhaps the signal was forgotten or has another name, or one of those jobs cannot run. `supervisor jobs show` says what a job waits for.'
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
              summary: 'No supervisor has admitted jobs at gates for 1m 30s.'
              description: 'Jobs wait although they could run. No supervisor checks the gates, or the check fails or is slow. The log gives the reason.'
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
              summary: 'The chore dead has not caught up for 40m 0s.'
              description: 'It fails, or its work comes faster than the database can do it. Tables grow, or jobs wait at gates.'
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
      - series: 'supervisor_upkeep_set_aside_total{job="s",instance="a"}'
        values: '0+1x60'
    alert_rule_test:
      - eval_time: 45m
        alertname: SupervisorItemSetAside
        exp_alerts:
          - exp_labels: {job: s, severity: warning}
            exp_annotations:
              summary: 'Upkeep keeps failing on a job or a key.'
              description: 'All others go on. The log line upkeep.set_aside names it, and gives the error.'
              runbook: 'docs/operations.md#supervisoritemsetaside'
  - name: SupervisorItemSetAside is silent
    interval: 1m
    input_series:
      - series: 'supervisor_upkeep_set_aside_total{job="s",instance="a"}'
        values: '0x10 1x50'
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
              description: 'That uses no attempt, so a job that outlasts each of its supervisors starts again for ever.'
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
              description: 'No supervisor runs, or Prometheus cannot reach the health port of any. Jobs may wait unnoticed.'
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
              description: 'None of the instances of s has a ready worker. No jobs run.'
              runbook: 'docs/operations.md#supervisornoworker'
