# Alerts for pg-supervisor. docs/operations.md says what to do about each, under its name.
# Counters are summed over all instances. Every instance shows the same figures of the database, so the rules use `max`.
# Services of a named database have the label `database`, and each alert is about one database.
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
          description: 'No supervisor runs, or Prometheus cannot reach the health port of any. Jobs may wait unnoticed.'
          runbook: docs/operations.md#supervisorabsent
      - alert: SupervisorNotReady
        expr: supervisor_ready == 0 unless on (job, database, instance) supervisor_degraded{reason="draining"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} cannot run jobs.'
          description: 'Its page /readyz has failed for 5 minutes, although the instance is not draining. The page gives the reasons.'
          runbook: docs/operations.md#supervisornotready
      - alert: SupervisorNoWorker
        expr: sum by (job, database) (supervisor_workers{state="ready"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}No worker is ready.'
          description: 'None of the instances of {{ $labels.job }} has a ready worker. No jobs run.'
          runbook: docs/operations.md#supervisornoworker
      - alert: SupervisorDatabaseAway
        expr: supervisor_database_up == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} cannot reach the database.'
          description: 'Its statements have failed for a minute. It cannot claim jobs or store results. Running jobs go on until shortly before their leases expire.'
          runbook: docs/operations.md#supervisordatabaseaway
      - alert: SupervisorFenced
        expr: supervisor_degraded{reason="fenced"} == 1
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} interrupted its jobs, because it could not renew their leases.'
          description: 'It stopped them before the leases expired, so that no job runs twice at once. The jobs are queued again.'
          runbook: docs/operations.md#supervisorfenced
      - alert: SupervisorFiguresStale
        expr: supervisor_refresh_age_seconds > 600
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} has not read the figures of the {{ $labels.figures }} for {{ $value | humanizeDuration }}.'
          description: 'Alerts on queue lengths, ages and tables do not work meanwhile. The database is down, too slow for the statement timeout, or refuses the statement. The log says which.'
          runbook: docs/operations.md#supervisorfiguresstale
      - alert: SupervisorPartFailing
        expr: >-
          supervisor_part_trying_seconds{part!~"listen|vacuum|rebuild|celery_beat"} > 120
          or supervisor_part_trying_seconds{part=~"vacuum|rebuild"} > 10800
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Part {{ $labels.part }} of {{ $labels.instance }} has not succeeded for {{ $value | humanizeDuration }}.'
          description: 'It keeps trying, but fails or gets no answer. The log gives the reason, under the name of the part.'
          runbook: docs/operations.md#supervisorpartfailing
      - alert: SupervisorCeleryBeatFailing
        expr: supervisor_part_trying_seconds{part="celery_beat"} > 120
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Celery beat in {{ $labels.instance }} has not worked for {{ $value | humanizeDuration }}.'
          description: 'Its scheduler keeps failing or is blocked, so scheduled tasks may not be sent. `supervisor doctor` gives the reason.'
          runbook: docs/operations.md#supervisorcelerybeatfailing
      - alert: SupervisorPolling
        expr: supervisor_listening == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} receives no notifications and polls for jobs.'
          description: 'Jobs start late, by up to one poll interval. LISTEN goes through a transaction pooler, or its connection fails.'
          runbook: docs/operations.md#supervisorpolling
      - alert: SupervisorLoopLate
        expr: histogram_quantile(0.99, sum by (job, database, instance, le) (rate(supervisor_loop_lag_seconds_bucket[5m]))) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}The event loop of {{ $labels.instance }} runs {{ $value | humanizeDuration }} late.'
          description: 'The process gets too little processor time, or its machine swaps. Leases may be renewed too late.'
          runbook: docs/operations.md#supervisorlooplate
      - alert: SupervisorLogLinesDropped
        expr: increase(supervisor_log_lines_dropped_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $labels.instance }} dropped log lines.'
          description: 'The reader of its standard error is too slow. The service does not wait for it.'
          runbook: docs/operations.md#supervisorloglinesdropped
  - name: supervisor.jobs
    rules:
      - alert: SupervisorJobsWaiting
        expr: >-
          max by (job, database, queue) (supervisor_queue_oldest_seconds{status="due"}) > 300
          unless on (job, database, queue) max by (job, database, queue) (supervisor_queue_paused{queue!="other"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A job in queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}.'
          description: 'For 5 minutes, the oldest due job of the queue has always waited for more than 5 minutes. There are too few workers or slots, no service takes this queue, or its limit or rate holds the jobs back.'
          runbook: docs/operations.md#supervisorjobswaiting
      - alert: SupervisorQueuePaused
        expr: max by (job, database, queue) (supervisor_queue_paused_seconds) > 3600
        for: 1m
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Queue {{ $labels.queue }} has been paused for {{ $value | humanizeDuration }}.'
          description: 'No job is claimed from it until you run `supervisor queues resume`. Its waiting jobs raise no alert meanwhile.'
          runbook: docs/operations.md#supervisorqueuepaused
      - alert: SupervisorGateWaiting
        expr: max by (job, database, gate) (supervisor_gate_oldest_seconds) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A job has waited at a gate ({{ $labels.gate }}) for {{ $value | humanizeDuration }}.'
          description: 'The job is due, but a job that must end first has not ended, a dead job holds its key, or its key has more jobs than its limit or rate allows. `supervisor doctor` names such keys and jobs. `supervisor jobs show` says what one job waits for.'
          runbook: docs/operations.md#supervisorgatewaiting
      - alert: SupervisorProviderAway
        expr: max by (job, database, need) (supervisor_need_closed_seconds) > 300
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs have waited for {{ $labels.need }} for {{ $value | humanizeDuration }}.'
          description: 'Jobs that need it fail for lack of it, or an operator has closed it. They wait, lose no attempts, and run when it is back. `supervisor needs list` gives the error.'
          runbook: docs/operations.md#supervisorprovideraway
      - alert: SupervisorGatesUnlooked
        expr: max by (job, database) (supervisor_gate_late_seconds) > 60
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}No supervisor has admitted jobs at gates for {{ $value | humanizeDuration }}.'
          description: 'Jobs wait although they could run. No supervisor checks the gates, or the check fails or is slow. The log gives the reason.'
          runbook: docs/operations.md#supervisorgatesunlooked
      - alert: SupervisorUpkeepLate
        expr: max by (job, database, chore) (supervisor_upkeep_late_seconds) > 1800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}The chore {{ $labels.chore }} has not caught up for {{ $value | humanizeDuration }}.'
          description: 'It fails, or its work comes faster than the database can do it. Tables grow, or jobs wait at gates.'
          runbook: docs/operations.md#supervisorupkeeplate
      - alert: SupervisorItemSetAside
        expr: sum by (job, database) (increase(supervisor_upkeep_set_aside_total[20m])) > 0
        for: 25m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Upkeep keeps failing on a job or a key.'
          description: 'All others go on. The log line upkeep.set_aside names it, and gives the error.'
          runbook: docs/operations.md#supervisoritemsetaside
      - alert: SupervisorJobsInterrupted
        expr: >-
          sum by (job, database, kind) (increase(supervisor_jobs_total{outcome="interrupted"}[1h])) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} have been interrupted in each of the last six hours.'
          description: 'That uses no attempt, so a job that outlasts each of its supervisors starts again for ever.'
          runbook: docs/operations.md#supervisorjobsinterrupted
      - alert: SupervisorJobStuck
        expr: max by (job, database, kind) (supervisor_stuck_jobs) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} may be stuck: {{ $value }}.'
          description: 'They have shown no progress for far longer than this kind usually runs. `supervisor doctor` names the jobs, and `supervisor jobs stack` shows which line one is at.'
          runbook: docs/operations.md#supervisorjobstuck
      - alert: SupervisorStepWaiting
        expr: max by (job, database, waits_for) (supervisor_waiting_oldest_seconds) > 604800
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A job has waited in a step ({{ $labels.waits_for }}) for {{ $value | humanizeDuration }}.'
          description: 'It goes on when its signal is sent, or when the jobs that it has started have ended. Perhaps the signal was forgotten or has another name, or one of those jobs cannot run. `supervisor jobs show` says what a job waits for.'
          runbook: docs/operations.md#supervisorstepwaiting
      - alert: SupervisorJobsDead
        expr: sum by (job, database, queue, kind) (increase(supervisor_jobs_total{outcome="dead"}[15m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs of kind {{ $labels.kind }} are dead.'
          description: '{{ $value | humanize }} jobs died in 15 minutes. They do not run again by themselves. Look at their errors, then retry the jobs or leave them.'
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
          description: 'The jobs are retried until their attempts are used up. Probably a system that they need is down.'
          runbook: docs/operations.md#supervisorjobsfailing
      - alert: SupervisorNewFailure
        expr: max by (job, database) (supervisor_failures{seen="new"}) > 0
        labels:
          severity: info
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}New kinds of failure in the last hour: {{ $value }}.'
          description: 'Jobs fail with an error that no kept job had before, perhaps since a release. `supervisor jobs failures` lists each failure with its first time.'
          runbook: docs/operations.md#supervisornewfailure
      - alert: SupervisorUnknownKinds
        expr: sum by (job, database) (increase(supervisor_unknown_kinds_total[15m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Jobs wait, but no worker has a handler for them.'
          description: 'Workers put them back for others that have one. After SUPERVISOR_UNKNOWN_KIND_LIMIT_S they are dead. A deploy is not complete, or a handler was removed.'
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
        expr: sum by (job, database, instance, signal) (increase(supervisor_crashes_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Workers of {{ $labels.instance }} crash: {{ $labels.signal }}.'
          description: '{{ $value | humanize }} workers crashed in 10 minutes. The log names the job that each was running. After three crashes a job is dead.'
          runbook: docs/operations.md#supervisorworkerscrash
      - alert: SupervisorReaperActive
        expr: sum by (job, database) (increase(supervisor_reaped_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Leases expired, and their jobs were queued again.'
          description: 'This happened to {{ $value | humanize }} jobs in 10 minutes. Each was charged with a crash. A supervisor or its machine was lost, or could not reach the database for a whole lease.'
          runbook: docs/operations.md#supervisorreaperactive
      - alert: SupervisorLeasesLost
        expr: sum by (job, database) (increase(supervisor_leases_lost_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Results were dropped, because the leases of their jobs had expired.'
          description: 'This happened to {{ $value | humanize }} runs in 10 minutes, and their jobs ran a second time. The leases were renewed too late: see the log. If outages of this length are normal, raise SUPERVISOR_LEASE_S.'
          runbook: docs/operations.md#supervisorleaseslost
  - name: supervisor.database
    rules:
      - alert: SupervisorOldSnapshot
        expr: max by (job, database, owner) (supervisor_oldest_snapshot_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A transaction ({{ $labels.owner }}) is {{ $value | humanizeDuration }} old.'
          description: 'Until it ends, vacuum cannot remove dead rows from any table of this database, and queries become slower. `supervisor doctor` and the log (snapshot.old) name the transaction.'
          runbook: docs/operations.md#supervisoroldsnapshot
      - alert: SupervisorReplicaHoldsBack
        expr: max by (job, database, owner) (supervisor_oldest_snapshot_transactions{owner=~"slot|standby"}) > 1e6
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A replica ({{ $labels.owner }}) holds back vacuum by {{ $value | humanize }} transactions.'
          description: 'No client reads its replication slot, or a query on the replica is very old (hot_standby_feedback). Vacuum cannot remove dead rows meanwhile.'
          runbook: docs/operations.md#supervisorreplicaholdsback
      - alert: SupervisorSlotKeepsLog
        expr: max by (job, database) (supervisor_replication_slot_bytes) > 10e9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A replication slot keeps {{ $value | humanize1024 }}B of write-ahead log.'
          description: 'The disk of the database fills up until a client reads the slot, or until you drop the slot.'
          runbook: docs/operations.md#supervisorslotkeepslog
      - alert: SupervisorDeadRows
        expr: max by (job, database, table) (supervisor_table_dead_rows{table!="history"}) > 2e5
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Table {{ $labels.table }} has {{ $value | humanize }} dead rows.'
          description: 'Vacuum does not keep up, or something holds it back. See SupervisorOldSnapshot. Check that autovacuum is on and has a free worker.'
          runbook: docs/operations.md#supervisordeadrows
      - alert: SupervisorTableBloat
        expr: max by (job, database, table) (supervisor_table_bloat_bytes) > 1e9
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Table {{ $labels.table }} is {{ $value | humanize1024 }}B larger than its rows need.'
          description: 'Usually a backlog or an old snapshot has caused this. New rows use the free space again. Only a rewrite (pg_repack, vacuum full) returns it to the disk.'
          runbook: docs/operations.md#supervisortablebloat
      - alert: SupervisorIndexBloat
        expr: max by (job, database, index) (supervisor_index_bloat_bytes) > 1e9
        for: 3h
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}Index {{ $labels.index }} is {{ $value | humanize1024 }}B larger than its entries need.'
          description: 'Supervisors rebuild such an index automatically, but could not. The log gives the reason (rebuild.waits, rebuild.refused, rebuild.failed).'
          runbook: docs/operations.md#supervisorindexbloat
      - alert: SupervisorNotificationQueue
        expr: max by (job, database) (supervisor_notification_queue_ratio) > 0.25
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
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}A cron entry was due {{ $value | humanizeDuration }} ago and has not fired.'
          description: 'A supervisor runs, but cannot write to the database, or the database refuses the job. `supervisor schedules list` shows which entry it is.'
          runbook: docs/operations.md#supervisorschedulelate
      - alert: SupervisorScheduleBroken
        expr: max by (job, database) (supervisor_schedules{state="broken"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} cron entries never fire.'
          description: 'The running supervisors cannot use the cron expression or the time zone. `supervisor schedules list` gives the reasons.'
          runbook: docs/operations.md#supervisorschedulebroken
  - name: supervisor.events
    rules:
      - alert: SupervisorOutboxLag
        expr: max by (job, database) (supervisor_outbox_oldest_seconds) > 120
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}An event has waited {{ $value | humanizeDuration }} to be published.'
          description: 'No relay runs, the relay is too slow, the broker is down, or the event waits behind a parked one with the same key. `supervisor outbox status` says which.'
          runbook: docs/operations.md#supervisoroutboxlag
      - alert: SupervisorOutboxUnled
        expr: max by (job, database) (supervisor_outbox_unled_parts) > 0 and max by (job, database) (supervisor_outbox_pending) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} of the 64 parts of the outbox have no relay.'
          description: 'Their events are not published. No relay runs, or none can reach the database.'
          runbook: docs/operations.md#supervisoroutboxunled
      - alert: SupervisorOutboxParked
        expr: max by (job, database) (supervisor_outbox_parked) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} events are parked, because the broker refused them.'
          description: 'They are not published until you replay them, and later events with the same keys wait. `supervisor outbox list` gives the reasons.'
          runbook: docs/operations.md#supervisoroutboxparked
      - alert: SupervisorBrokerAway
        expr: max by (job, database) (supervisor_outbox_relays{broker="down"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} relays cannot reach their broker.'
          description: 'Events wait in the outbox, which grows meanwhile. No event is lost or charged with an attempt. The relays continue when the broker is back.'
          runbook: docs/operations.md#supervisorbrokeraway
      - alert: SupervisorConsumerCutOff
        expr: sum by (job, database) (supervisor_consumers{broker="down"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} consumers cannot reach their broker.'
          description: 'Events wait at the broker and do not become jobs. The consumers continue when the broker is back. Their log event broker.unreachable gives the reason.'
          runbook: docs/operations.md#supervisorconsumercutoff
      - alert: SupervisorInboxParked
        expr: max by (job, database) (supervisor_inbox_parked) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: '{{ with $labels.database }}{{ . }}: {{ end }}{{ $value }} events from a broker could not become jobs.'
          description: 'The table inbox_parked contains them with the reason: not JSON, no kind for their topic, or refused as a job.'
          runbook: docs/operations.md#supervisorinboxparked
