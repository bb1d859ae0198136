"""A saga whose descendants create a tenant's database."""

from supervisor import Cancel, SyncJob, workflow
from supervisor.errors import JobsFailed
from supervisor.testing import drain


class Tenant:
    """It charges, and a descendant creates and migrates a database. Each call in `errors` raises its exception."""

    def __init__(self, db, drop=None, *, through=None, queue="default", compensates=True, **keys):
        self.db, self.conn, self.did = db, db.connect(), []
        self.errors = {"migrate": Cancel("outage"), "undo create": drop}

        def do(what: str) -> str:
            if error := self.errors.get(what):
                raise error
            self.did.append(what)
            return what

        def undo(what: str | None) -> None:
            if what:
                do(f"undo {what}")

        shared = {name: value for name, value in keys.items() if name.startswith("concurrency")}

        @workflow("database", queue=queue, compensate={"create": undo}, **shared)
        def database(job: SyncJob) -> None:
            job.step("create", do, "create")
            job.step("migrate", do, "migrate")

        @workflow("region")
        def region(job: SyncJob) -> None:
            try:
                job.gather("database", [database.new_job()])
            except JobsFailed:
                if through == "dead":
                    raise

        @workflow("tenant", compensate={"charge": undo, "parts": undo} if compensates else None, **keys)
        def tenant(job: SyncJob) -> None:
            job.step("charge", do, "charge")
            job.gather("parts", [(region if through else database).new_job()])
            if self.errors:
                raise Cancel("no database")

        self.workflow = tenant
        self.id = tenant.enqueue(self.conn).id

    def work(self, **options):
        self.did = []
        drain(self.conn, **options)
        return self.did

    def job(self, kind="database.compensate"):
        return self.db.value("select min(id) from supervisor.jobs where kind = %s", [kind])
