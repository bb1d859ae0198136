"""Your jobs: every module in this folder is imported by the service, and its handlers run.

To add a job, add a file here:

    # handlers/welcome.py
    from supervisor import Job, handler

    @handler("email.welcome", queue="email", max_attempts=5, timeout=30)
    async def send_welcome(user_id: int, lang: str = "en") -> None:
        ...

and enqueue it where its data is written, in the same transaction:

    async with pool.connection() as conn:
        await create_user(conn, ...)
        await send_welcome.enqueue(conn, user_id=7)

`async def` runs on the worker's event loop and must not block it; a plain `def` runs in a thread.
If the handler returns, the job is done. Raise Retry, Snooze or Cancel to choose another outcome. Any other exception is
a failed attempt, and the job is tried again later. A job runs at least once. If an effect must not happen twice, write
it in `job.transaction()` (report.py), or send the job's id along so that the receiver can drop duplicates (webhook.py).

Examples to copy:
    webhook.py    a signed webhook over HTTP: timeouts, Retry-After, what is worth another attempt
    report.py     a report from database rows, stored in the transaction that finishes the job
    agent.py      a language model that uses tools: each call is a step, and a deploy repeats one call at most
    lab.py        the four kinds of `supervisor demo`

Always true: modules here import `supervisor`'s public names and your own code, never its internals. The service skips
files whose names begin with an underscore. For handlers in other modules, set SUPERVISOR_HANDLERS=shop.jobs,shop.mail.
"""
