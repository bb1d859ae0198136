"""A workflow whose child job depends on its steps."""

from supervisor import Cancel, Ended, SyncJob, retry_jobs, workflow
from supervisor.testing import drain


class Subscription:
    """It opens an account, and its child job charges. Unless *is_fixed*, both are then dead and compensated."""

    def __init__(self, db, *, is_fixed=False, own_handler=False):
        self.conn, self.did = db.connect(), []

        def do(what: str) -> str:
            self.did.append(what)
            return what

        def undo(what: str) -> None:
            self.did.append(f"undo {what}")

        def book() -> None:
            if not is_fixed:
                raise Cancel("closed")

        @workflow("clean up")
        def clean_up(job: SyncJob, ended: Ended) -> None:
            job.step("notify", do, "notify")
            for step in ended.steps:
                job.undo(step, undo, step.value)

        @workflow("invoice", compensate={"charge": undo})
        def invoice(job: SyncJob) -> None:
            job.step("charge", do, "charge")
            job.step("book", book)
            job.sleep("month", 86_400)

        @workflow("subscription", **{"when_dead": clean_up} if own_handler else {"compensate": {"open": undo}})
        def subscription(job: SyncJob) -> None:
            job.step("open", do, "open")
            job.gather("collect", [invoice.new_job()])

        self.id = subscription.enqueue(self.conn).id
        self.work()
        self.child, is_fixed = db.value("select id from supervisor.jobs where kind = 'invoice'"), True

    def work(self):
        self.did.clear()
        drain(self.conn)
        return sorted(self.did)

    def retry(self, *jobs, **options):
        retry_jobs(self.conn, jobs, **options)
        return self.work()
