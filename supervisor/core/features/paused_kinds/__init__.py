"""Pausing and resuming all jobs of one kind: `supervisor kinds pause invoice.send`.

    1. From the commit on, claims skip the kind, as they skip a foreign kind.              sql/inline.sql
    2. Workers release the jobs that they have claimed but not started.                    ../needs/parent.py
    3. A timer parks the kind's due jobs, like those of an unavailable dependency.         sql/parking.sql
    4. After the resume, the same timer releases them, most urgent first.                  sql/parking.sql

Operators use api.py, which is public as `supervisor.kinds`.

Always true: the first step alone enforces a pause, also for workers of earlier releases. Parking keeps the backlog out
of the way of other jobs, and out of the counts of due jobs.

Elsewhere: parked jobs (features/needs); the commands (tools/cli/paused_kinds.py).
"""
