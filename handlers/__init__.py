"""Your job handlers. The supervisor imports every module in this folder and runs the handlers that it finds.

To define a new kind of job, add a file here:

    # handlers/welcome.py
    from supervisor import Job, handler

    @handler("email.welcome", queue="email", max_attempts=5, timeout=30)
    async def send_welcome(user_id: int, lang: str = "en") -> None:
        ...

Then enqueue the job in the same transaction that writes its data:

    async with pool.connection() as conn:
        await create_user(conn, ...)
        await send_welcome.enqueue(conn, user_id=7)

`async def` runs on the worker's event loop and must not block it; a plain `def` runs in a thread.
If the handler returns, the job is done. Raise Retry, Snooze or Cancel to choose another outcome. Any other exception is
a failed attempt, and the job is retried later. A job runs at least once, so it may run twice. If a side effect must not
be repeated, write it in `job.transaction()` (report.py), or send `job.step_key(NAME)` as an idempotency key.

Examples to copy:
    webhook.py    a signed webhook over HTTP: timeouts, Retry-After, which failures to retry
    report.py     a report from database rows, stored in the transaction that finishes the job
    agent.py      a language model that uses tools: each call is a step, and a deploy repeats one call at most
    lab.py        the four job kinds that `supervisor demo` uses

Always true: modules here import `supervisor`'s public names and your own code, never its internals. Files whose names
begin with an underscore are skipped. To load handlers from other modules, set SUPERVISOR_HANDLERS=shop.jobs,shop.mail.
"""
