"""A saga that books a trip through child jobs."""

from supervisor import Cancel, Reject, SyncJob, handler, workflow
from supervisor.errors import JobsFailed
from supervisor.testing import drain

HANDLERS = "tests.features.failure_handlers.trip_handlers"
COUNT = "select count(*) from supervisor.jobs where kind = 'trip' and "


class Trip:
    """It charges, books its legs as child jobs, mails, and waits. A *full* leg is dead, and the trip rejected."""

    def __init__(
        self, db, legs=("hotel", "flight"), full=(), *, reverses=("charge", "legs", "mail"), size=0, **options
    ):
        self.db, self.conn, self.did, self.full = db, db.connect(), [], set(full)

        def do(what: str) -> str:
            if what in self.full:
                raise Cancel("full")
            self.did.append(what)
            return what + " " * size * (what in legs)

        def undo(what: str) -> None:
            self.did.append(f"undo {what.strip()}")

        self.leg = handler("leg", **options)(do)

        @workflow("trip", compensate=dict.fromkeys(reverses, undo), finish_within=86_400)
        def trip(job: SyncJob) -> None:
            job.step("charge", do, "charge")
            try:
                job.gather("legs", [self.leg.new_job(leg) for leg in legs])
            except JobsFailed as error:
                self.results = error.results
                raise Reject("full") from error
            job.step("mail", do, "mail")
            job.wait_for("over")

        self.id = trip.enqueue(self.conn).id

    def work(self, **options):
        self.did.clear()
        drain(self.conn, **options)
        return self.did[:]

    def dead_leg(self):
        return self.db.value("select min(id) from supervisor.dead_letter where kind = 'leg'")


def refunded(db, **options):
    trip = Trip(db, full=["hotel"], reverses=["charge"], **options)
    assert trip.work()[-1] == "undo charge"
    trip.full.clear()
    return trip
