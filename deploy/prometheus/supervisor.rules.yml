# Alerts for pg-supervisor. docs/operations.md says what to do about each, under its name.
# Counters are summed over all instances. Every instance reports the same database statistics, so those rules use `max`.
# The metrics of a named database have a `database` label, and each alert is about one database.
# Alerts on rare events read gauges of recent counts from the database: `increase` misses the first event of a
# series and the last events of a process. The counters cover relays and supervisors of earlier releases.
# Where both would give different labels, the counter wins. The gauge waits until every instance has been scraped
# (`offset 1m`), and yields for as long as it can show the same event (`[15m]`).
# A supervisor reports a kind or queue that it does not know as "other". That series yields to one with the real name.
# `last_over_time` keeps an alert pending or firing while the only supervisor is being replaced. For a current
# level, it applies only while nobody reports the gauge, or a stopped supervisor's last value would outvote the current one.
# Tests: promtool test rules deploy/prometheus/tests/*.yml
groups:
  - name: supervisor.service
    rules:
      - alert: SupervisorAbsent
        expr: >-
          absent(supervisor_ready)
          or (group by (database) (last_over_time(supervisor_ready{database!=""}[1d])) unless group by (database) (supervisor_ready))
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Prometheus sees no supervisor.'
          description: 'Either no supervisor is running, or Prometheus cannot reach the health port of any supervisor. Jobs may be piling up unnoticed.'
          runbook: docs/operations.md#supervisorabsent
      - alert: SupervisorNotReady
        expr: supervisor_ready == 0 unless on (job, database, instance) supervisor_degraded{reason="draining"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} cannot run jobs.'
          description: 'The /readyz endpoint has been failing for 5 minutes, and the instance is not shutting down. Request /readyz to see the reasons.'
          runbook: docs/operations.md#supervisornotready
      - alert: SupervisorNoWorker
        expr: sum by (job, database) (supervisor_workers{state="ready"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}No worker is ready.'
          description: 'None of the instances of {{ $labels.job }} has a ready worker, so no jobs are running.'
          runbook: docs/operations.md#supervisornoworker
      - alert: SupervisorDatabaseAway
        expr: supervisor_database_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} cannot reach the database.'
          description: 'Queries have been failing for a minute, so the supervisor cannot claim jobs or store results. Running jobs continue until shortly before their leases expire.'
          runbook: docs/operations.md#supervisordatabaseaway
      - alert: SupervisorFenced
        expr: supervisor_degraded{reason="fenced"} == 1
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} interrupted its jobs, because it could not renew their leases.'
          description: 'The supervisor stopped the jobs before their leases expired, so that no job runs in two workers at once. The jobs are queued again.'
          runbook: docs/operations.md#supervisorfenced
      - alert: SupervisorFiguresStale
        expr: supervisor_refresh_age_seconds > 600
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} has not refreshed the statistics of the {{ $labels.figures }} for {{ $value | humanizeDuration }}.'
          description: 'Alerts on queue length, job age and tables do not work until this is fixed. The database is down, or the query times out or is rejected. Check the log for the cause.'
          runbook: docs/operations.md#supervisorfiguresstale
      - alert: SupervisorPartFailing
        expr: >-
          supervisor_part_trying_seconds{part!~"listen|vacuum|rebuild|celery_beat"} > 120
          or supervisor_part_trying_seconds{part=~"vacuum|rebuild"} > 10800
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Component {{ $labels.part }} of {{ $labels.instance }} has not succeeded for {{ $value | humanizeDuration }}.'
          description: 'The component keeps retrying, but fails or gets no response. Search the log for the name of the component.'
          runbook: docs/operations.md#supervisorpartfailing
      - alert: SupervisorCeleryBeatFailing
        expr: supervisor_part_trying_seconds{part="celery_beat"} > 120
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Celery beat in {{ $labels.instance }} has not worked for {{ $value | humanizeDuration }}.'
          description: 'The scheduler keeps failing or is blocked, so scheduled tasks may not be sent. `supervisor doctor` gives the reason.'
          runbook: docs/operations.md#supervisorcelerybeatfailing
      - alert: SupervisorPolling
        expr: supervisor_listening == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} receives no notifications and polls for jobs.'
          description: 'Jobs start up to one poll interval late. LISTEN connects through a pooler in transaction mode, its connection is failing, or notifications are turned off with SUPERVISOR_WAKE=false.'
          runbook: docs/operations.md#supervisorpolling
      - alert: SupervisorLoopLate
        expr: histogram_quantile(0.99, sum by (job, database, instance, le) (rate(supervisor_loop_lag_seconds_bucket[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}The event loop of {{ $labels.instance }} runs {{ $value | humanizeDuration }} late.'
          description: 'The process is not getting enough CPU time, or its machine is swapping. Leases may be renewed too late.'
          runbook: docs/operations.md#supervisorlooplate
      - alert: SupervisorLogLinesDropped
        expr: >-
          increase(supervisor_log_lines_dropped_total[10m]) > 0
          or max by (job, database, instance) (label_replace(max by (job, database, supervisor) (
          last_over_time(supervisor_recent_log_lines_dropped[2m])), "instance", "$1", "supervisor", "(.*)")) > 0
          unless on (job, database) increase(supervisor_log_lines_dropped_total[15m]) > 0
          and on (job, database, instance) label_replace(max by (job, database, supervisor) (
          last_over_time(supervisor_recent_log_lines_dropped[2m] offset 1m)), "instance", "$1", "supervisor", "(.*)") > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} dropped log lines.'
          description: 'The process that reads standard error is too slow. The supervisor drops log lines rather than wait for it.'
          runbook: docs/operations.md#supervisorloglinesdropped
  - name: supervisor.jobs
    rules:
      - alert: SupervisorJobsWaiting
        expr: >-
          max by (job, database, queue) (supervisor_queue_oldest_seconds{status="due"} or last_over_time(supervisor_queue_oldest_seconds{status="due"}[2m]) unless on (job, database) supervisor_queue_oldest_seconds) > 300
          unless on (job, database, queue) max by (job, database, queue) (supervisor_queue_paused{queue!="other"} or last_over_time(supervisor_queue_paused{queue!="other"}[2m]) unless on (job, database) supervisor_queue_paused) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A job in queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.'
          description: 'The oldest due job in the queue is more than 5 minutes overdue, and this has lasted for 5 minutes. There may be too few workers or slots, no supervisor for this queue, or a concurrency or rate limit on the queue.'
          runbook: docs/operations.md#supervisorjobswaiting
      - alert: SupervisorQueueUnserved
        expr: max by (job, database, queue) (supervisor_queue_unserved) == 1
        for: 5m
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}No supervisor serves queue {{ $labels.queue }}.'
          description: 'Jobs are due in the queue, but every running supervisor leaves it out. Run `supervisor status` to see who serves which queues.'
          runbook: docs/operations.md#supervisorqueueunserved
      - alert: SupervisorQueuePaused
        expr: max by (job, database, queue) (supervisor_queue_paused_seconds) > 3600
        for: 1m
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Queue {{ $labels.queue }} has been paused for {{ $value | humanizeDuration }}.'
          description: 'Workers claim no jobs from this queue until you run `supervisor queues resume`. While it is paused, its backlog does not trigger SupervisorJobsWaiting.'
          runbook: docs/operations.md#supervisorqueuepaused
      - alert: SupervisorKindPaused
        expr: max by (job, database, kind) (supervisor_kind_paused_seconds) > 3600
        for: 1m
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Kind {{ $labels.kind }} has been paused for {{ $value | humanizeDuration }}.'
          description: 'Workers claim no jobs of this kind until you run `supervisor kinds resume`. While it is paused, its backlog does not trigger SupervisorJobsWaiting.'
          runbook: docs/operations.md#supervisorkindpaused
      - alert: SupervisorGateWaiting
        expr: max by (job, database, gate) (supervisor_gate_oldest_seconds or last_over_time(supervisor_gate_oldest_seconds[2m]) unless on (job, database) supervisor_gate_oldest_seconds) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A job has been blocked ({{ $labels.gate }}) for {{ $value | humanizeDuration }}.'
          description: 'The job is due, but is blocked by a prerequisite job, by an earlier or dead job with the same ordering key, or by a concurrency or rate limit. Run `supervisor doctor` to find the blocking keys and jobs, or `supervisor jobs show` to see what one job is waiting for.'
          runbook: docs/operations.md#supervisorgatewaiting
      - alert: SupervisorProviderAway
        expr: max by (job, database, need) (supervisor_need_closed_seconds) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs have waited for {{ $labels.need }} for {{ $value | humanizeDuration }}.'
          description: 'This dependency is unavailable, or an operator has closed it. Its jobs wait without using up attempts, and run when it recovers. `supervisor needs list` shows the error.'
          runbook: docs/operations.md#supervisorprovideraway
      - alert: SupervisorGatesUnlooked
        expr: max by (job, database) (supervisor_gate_late_seconds) > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}No supervisor has checked blocked jobs for {{ $value | humanizeDuration }}.'
          description: 'Jobs are still blocked even though they could run. The check that unblocks them is not running, is failing or is slow. The log gives the reason.'
          runbook: docs/operations.md#supervisorgatesunlooked
      - alert: SupervisorUpkeepLate
        expr: max by (job, database, chore) (supervisor_upkeep_late_seconds or last_over_time(supervisor_upkeep_late_seconds[2m]) unless on (job, database) supervisor_upkeep_late_seconds) > 1800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}The maintenance task {{ $labels.chore }} has not caught up for {{ $value | humanizeDuration }}.'
          description: 'The task is failing, or the database cannot keep up with it. As a result, tables grow or jobs stay blocked.'
          runbook: docs/operations.md#supervisorupkeeplate
      - alert: SupervisorItemSetAside
        expr: max by (job, database, item) (max_over_time(supervisor_set_aside_seconds[5m])) >= 900
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Maintenance keeps failing on {{ $labels.item }}.'
          description: 'Maintenance skips that job or key and continues with the rest. The upkeep.set_aside log event gives the error.'
          runbook: docs/operations.md#supervisoritemsetaside
      - alert: SupervisorJobsInterrupted
        expr: >-
          max by (job, database, kind) (last_over_time(supervisor_recent_interruptions[5m])) > 0
          or sum by (job, database, kind) (increase(supervisor_jobs_total{outcome="interrupted"}[1h])) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} have been interrupted in each of the last six hours.'
          description: 'An interruption does not count as an attempt. If supervisors always stop before a job can finish, the job restarts forever.'
          runbook: docs/operations.md#supervisorjobsinterrupted
      - alert: SupervisorJobStuck
        expr: max by (job, database, kind) (supervisor_stuck_jobs) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} may be stuck: {{ $value }}.'
          description: 'The jobs have shown no progress for far longer than the usual run time of their kind. `supervisor doctor` lists them, and `supervisor jobs stack` shows the stack trace of a job.'
          runbook: docs/operations.md#supervisorjobstuck
      - alert: SupervisorStepWaiting
        expr: max by (job, database, waits_for) (supervisor_waiting_oldest_seconds or last_over_time(supervisor_waiting_oldest_seconds[2m]) unless on (job, database) supervisor_waiting_oldest_seconds) > 604800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A workflow has waited in a step ({{ $labels.waits_for }}) for {{ $value | humanizeDuration }}.'
          description: 'The workflow resumes when its signal or message arrives, or when its child jobs finish. The signal may never have been sent or may have a different name, or a child job may be unable to run. `supervisor jobs show` shows what the workflow is waiting for.'
          runbook: docs/operations.md#supervisorstepwaiting
      - alert: SupervisorCompensationsHeld
        expr: >-
          max by (job, database, kind) (last_over_time(supervisor_held_compensations{kind!="other"}[2m])) > 0
          or max by (job, database, kind) (last_over_time(supervisor_held_compensations{kind="other"}[2m])) > 0
          unless on (job, database) max_over_time(supervisor_held_compensations{kind!="other"}[5m]) > 0
          and on (job, database, kind) last_over_time(supervisor_held_compensations[2m] offset 3m) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Dead workflows of kind {{ $labels.kind }} need a decision: {{ $value }}.'
          description: 'The deployed code does not match their recorded steps. Nothing has been compensated, and they hold their keys. Deploy the right code and retry them, or reverse them with `supervisor jobs compensate`.'
          runbook: docs/operations.md#supervisorcompensationsheld
      - alert: SupervisorJobsDead
        expr: >-
          max by (job, database, queue, kind) (last_over_time(supervisor_recent_dead_jobs{queue!="other",kind!="other"}[2m])) > 0
          or sum by (job, database, queue, kind) (increase(supervisor_jobs_total{outcome="dead"}[15m])) > 0
          unless on (job, database, queue, kind) last_over_time(supervisor_recent_dead_jobs{queue!="other",kind!="other"}[15m]) == 0
          or max by (job, database, queue, kind) (last_over_time(supervisor_recent_dead_jobs[2m])) > 0
          unless on (job, database, queue, kind) (last_over_time(supervisor_recent_dead_jobs{kind="other"}[2m])
          and on (job, database) max_over_time(supervisor_recent_dead_jobs{kind!="other"}[5m]) > 0)
          unless on (job, database, queue, kind) (last_over_time(supervisor_recent_dead_jobs{queue="other"}[2m])
          and on (job, database, kind) max_over_time(supervisor_recent_dead_jobs{queue!="other"}[5m]) > 0)
          and on (job, database, queue, kind) last_over_time(supervisor_recent_dead_jobs[2m] offset 1m) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} are dead.'
          description: '{{ $value | printf "%.0f" }} jobs failed permanently in the last 15 minutes, and will not be retried automatically. Check their errors, fix the cause, and retry the jobs if they are still needed.'
          runbook: docs/operations.md#supervisorjobsdead
      - alert: SupervisorJobsFailing
        expr: >-
          sum by (job, database, kind) (rate(supervisor_jobs_total{outcome=~"failed|dead|crashed"}[15m]))
          / sum by (job, database, kind) (rate(supervisor_jobs_total{outcome=~"done|failed|dead|crashed"}[15m])) > 0.5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value | humanizePercentage }} of the runs of {{ $labels.kind }} fail.'
          description: 'The jobs are retried until their attempts are used up. A service that they depend on is probably down.'
          runbook: docs/operations.md#supervisorjobsfailing
      - alert: SupervisorNewFailure
        expr: max by (job, database) (last_over_time(supervisor_failures{seen="new"}[2m])) > 0
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}New kinds of failure in the last hour: {{ $value }}.'
          description: 'Jobs are failing with an error that no stored job had before, possibly because of a deploy. `supervisor jobs failures` shows when each failure first occurred.'
          runbook: docs/operations.md#supervisornewfailure
      - alert: SupervisorUnknownKinds
        expr: >-
          max by (job, database) (last_over_time(supervisor_recent_unknown_kinds[2m])) > 0
          or sum by (job, database) (increase(supervisor_unknown_kinds_total[15m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs wait, but no worker has a handler for them.'
          description: 'A deploy is incomplete, or a handler was removed. The jobs are returned to the queue in case another worker has the handler, and are marked dead after SUPERVISOR_UNKNOWN_KIND_LIMIT_S.'
          runbook: docs/operations.md#supervisorunknownkinds
      - alert: SupervisorSlotsFull
        expr: sum by (job, database) (supervisor_slots_busy) / sum by (job, database) (supervisor_slots) > 0.95
        for: 15m
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value | humanizePercentage }} of all slots are busy.'
          description: 'The next burst of jobs has to wait. Raise SUPERVISOR_CONCURRENCY, SUPERVISOR_PROCESSES or the number of instances.'
          runbook: docs/operations.md#supervisorslotsfull
  - name: supervisor.workers
    rules:
      - alert: SupervisorWorkersCrash
        expr: >-
          sum by (job, database, instance, signal) (increase(supervisor_crashes_total[10m])) > 0
          or max by (job, database, instance, signal) (label_replace(max by (job, database, supervisor, signal) (
          last_over_time(supervisor_recent_crashes[2m])), "instance", "$1", "supervisor", "(.*)")) > 0
          unless on (job, database, signal) increase(supervisor_crashes_total[15m]) > 0
          and on (job, database, instance, signal) label_replace(max by (job, database, supervisor, signal) (
          last_over_time(supervisor_recent_crashes[2m] offset 1m)), "instance", "$1", "supervisor", "(.*)") > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Workers of {{ $labels.instance }} crash: {{ $labels.signal }}.'
          description: '{{ $value | printf "%.0f" }} workers crashed in 10 minutes. The log shows which job each worker was running. By default, a job is marked dead after three crashes.'
          runbook: docs/operations.md#supervisorworkerscrash
      - alert: SupervisorReaperActive
        expr: >-
          max by (job, database) (last_over_time(supervisor_recent_reaped[2m])) > 0
          or sum by (job, database) (increase(supervisor_reaped_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Leases expired, and their jobs were queued again.'
          description: 'This happened to {{ $value | printf "%.0f" }} jobs in 10 minutes. It counts as a crash for each job. A supervisor or its machine was lost, or could not reach the database for the duration of a lease.'
          runbook: docs/operations.md#supervisorreaperactive
      - alert: SupervisorLeasesLost
        expr: >-
          max by (job, database) (last_over_time(supervisor_recent_leases_lost[2m])) > 0
          or sum by (job, database) (increase(supervisor_leases_lost_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Results were dropped, because the leases of their jobs had expired.'
          description: 'This happened to {{ $value | printf "%.0f" }} runs in 10 minutes, and their jobs ran a second time. The leases were renewed too late: see the log. If outages of this length are normal, raise SUPERVISOR_LEASE_S.'
          runbook: docs/operations.md#supervisorleaseslost
  - name: supervisor.database
    rules:
      - alert: SupervisorOldSnapshot
        expr: max by (job, database, owner) (supervisor_oldest_snapshot_seconds or last_over_time(supervisor_oldest_snapshot_seconds[2m]) unless on (job, database) supervisor_oldest_snapshot_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A transaction ({{ $labels.owner }}) is {{ $value | humanizeDuration }} old.'
          description: 'Until the transaction ends, vacuum cannot remove dead rows from any table of this database, and queries become slower. `supervisor doctor` and the log (snapshot.old) name the transaction.'
          runbook: docs/operations.md#supervisoroldsnapshot
      - alert: SupervisorReplicaHoldsBack
        expr: max by (job, database, owner) (supervisor_oldest_snapshot_transactions{owner=~"slot|standby"} or last_over_time(supervisor_oldest_snapshot_transactions{owner=~"slot|standby"}[5m]) unless on (job, database) supervisor_oldest_snapshot_transactions) > 1e6
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A replica ({{ $labels.owner }}) holds back vacuum by {{ $value | humanize }} transactions.'
          description: 'Either no client is reading the replication slot, or the replica has a long-running query (hot_standby_feedback). Vacuum cannot remove dead rows until this is fixed.'
          runbook: docs/operations.md#supervisorreplicaholdsback
      - alert: SupervisorSlotKeepsLog
        expr: max by (job, database) (supervisor_replication_slot_bytes or last_over_time(supervisor_replication_slot_bytes[5m]) unless on (job, database) supervisor_replication_slot_bytes) > 10e9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A replication slot keeps {{ $value | humanize1024 }}B of write-ahead log.'
          description: 'The disk of the database fills up until a client reads the slot, or until you drop the slot.'
          runbook: docs/operations.md#supervisorslotkeepslog
      - alert: SupervisorDeadRows
        expr: max by (job, database, table) (supervisor_table_dead_rows{table!="history"} or last_over_time(supervisor_table_dead_rows{table!="history"}[5m]) unless on (job, database) supervisor_table_dead_rows) > 2e5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Table {{ $labels.table }} has {{ $value | humanize }} dead rows.'
          description: 'Vacuum does not keep up, or something holds it back. See SupervisorOldSnapshot. Check that autovacuum is on and has a free worker.'
          runbook: docs/operations.md#supervisordeadrows
      - alert: SupervisorTableBloat
        expr: max by (job, database, table) (supervisor_table_bloat_bytes or last_over_time(supervisor_table_bloat_bytes[5m]) unless on (job, database) supervisor_table_bloat_bytes) > 1e9
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Table {{ $labels.table }} is {{ $value | humanize1024 }}B larger than its rows need.'
          description: 'Usually a backlog or an old snapshot has caused this. New rows use the free space again. Only rewriting the table (pg_repack, vacuum full) returns the space to the operating system.'
          runbook: docs/operations.md#supervisortablebloat
      - alert: SupervisorIndexBloat
        expr: max by (job, database, index) (supervisor_index_bloat_bytes or last_over_time(supervisor_index_bloat_bytes[5m]) unless on (job, database) supervisor_index_bloat_bytes) > 1e9
        for: 3h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Index {{ $labels.index }} is {{ $value | humanize1024 }}B larger than its entries need.'
          description: 'Supervisors normally rebuild bloated indexes automatically, but could not rebuild this one. The log gives the reason (rebuild.waits, rebuild.refused, rebuild.failed).'
          runbook: docs/operations.md#supervisorindexbloat
      - alert: SupervisorNotificationQueue
        expr: max by (job, database) (supervisor_notification_queue_ratio or last_over_time(supervisor_notification_queue_ratio[2m]) unless on (job, database) supervisor_notification_queue_ratio) > 0.25
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}The notification queue of the server is {{ $value | humanizePercentage }} full.'
          description: 'A session that uses LISTEN does not read its notifications, or has a transaction open. At 100%, every commit that sends a notification fails, and so does enqueueing.'
          runbook: docs/operations.md#supervisornotificationqueue
      - alert: SupervisorConnectionsShort
        expr: max by (job, database) (supervisor_database_connections / supervisor_database_connections_limit) > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value | humanizePercentage }} of the connections of the server are in use.'
          description: 'The server will soon refuse new connections. A supervisor that loses a connection may then not get a new one.'
          runbook: docs/operations.md#supervisorconnectionsshort
  - name: supervisor.cron
    rules:
      - alert: SupervisorScheduleLate
        expr: max by (job, database) (supervisor_schedule_overdue_seconds) > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A schedule was due {{ $value | humanizeDuration }} ago and has not fired.'
          description: 'A supervisor is running, but it cannot write to the database, or the database rejects the job. `supervisor schedules list` shows which schedule is late.'
          runbook: docs/operations.md#supervisorschedulelate
      - alert: SupervisorScheduleBroken
        expr: max by (job, database) (supervisor_schedules{state="broken"} or last_over_time(supervisor_schedules{state="broken"}[2m]) unless on (job, database) supervisor_schedules) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Schedules that cannot fire: {{ $value }}.'
          description: 'The running supervisors cannot use the cron expression or the time zone. `supervisor schedules list` gives the reasons.'
          runbook: docs/operations.md#supervisorschedulebroken
  - name: supervisor.events
    rules:
      - alert: SupervisorOutboxLag
        expr: max by (job, database) (supervisor_outbox_oldest_seconds or last_over_time(supervisor_outbox_oldest_seconds[2m]) unless on (job, database) supervisor_outbox_oldest_seconds) > 120
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}An event has waited {{ $value | humanizeDuration }} to be published.'
          description: 'No relay is running, the relay is too slow, the broker is down, or a parked event with the same key is blocking this event. `supervisor outbox status` shows the cause.'
          runbook: docs/operations.md#supervisoroutboxlag
      - alert: SupervisorOutboxUnled
        expr: max by (job, database) (supervisor_outbox_unled_parts or last_over_time(supervisor_outbox_unled_parts[2m]) unless on (job, database) supervisor_outbox_unled_parts) > 0 and max by (job, database) (supervisor_outbox_pending or last_over_time(supervisor_outbox_pending[2m]) unless on (job, database) supervisor_outbox_pending) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} of the 64 outbox partitions have no relay.'
          description: 'Events in these partitions are not being published. No relay is running, or none can reach the database.'
          runbook: docs/operations.md#supervisoroutboxunled
      - alert: SupervisorOutboxParked
        expr: max by (job, database) (supervisor_outbox_parked) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} events are parked, because the broker rejected them.'
          description: 'Parked events are not published until you replay them, and later events with the same keys wait. `supervisor outbox list` gives the reasons.'
          runbook: docs/operations.md#supervisoroutboxparked
      - alert: SupervisorBrokerAway
        expr: max by (job, database) (supervisor_outbox_relays{broker="down"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} relays cannot reach their broker.'
          description: 'Events accumulate in the outbox. No event is lost, and the outage does not use up attempts. The relays resume when the broker is back.'
          runbook: docs/operations.md#supervisorbrokeraway
      - alert: SupervisorConsumerCutOff
        expr: sum by (job, database) (supervisor_consumers{broker="down"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} consumers cannot reach their broker.'
          description: 'Events wait at the broker and do not become jobs. The consumers resume when the broker is back. The broker.unreachable log event gives the reason.'
          runbook: docs/operations.md#supervisorconsumercutoff
      - alert: SupervisorInboxParked
        expr: max by (job, database) (supervisor_inbox_parked) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} events from a broker could not be turned into jobs.'
          description: 'The inbox_parked table holds each event with the reason: it is not JSON, its topic is not mapped to a kind, or the job was rejected.'
          runbook: docs/operations.md#supervisorinboxparked
