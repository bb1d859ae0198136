"""Settings of a queue that apply to the whole cluster: pause, concurrency limit, rate limit and `max_per_worker`.

    1. An operator changes a setting.                                            api.py, sql/settings.sql
    2. Each claim reads the settings, and obeys them.                            sql/inline.sql
    3. The parent is notified. It has workers release the unstarted jobs of a    parent.py
       paused queue, and wakes a worker when more jobs may run.

api.py is public as `supervisor.queues`.

Always true: the database enforces the settings in each claim. A worker that has not heard of a limit cannot exceed it.

Elsewhere: the guide (docs/queues.md); limits for each key (core/features/keys/); the commands (tools/cli/queues.py).
"""
