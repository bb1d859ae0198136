"""Gets a kind quarantined."""

from tests.process.apart import DEADLINE_S, wait_status
from tests.support.jobs import enqueue


def quarantine(db, one, kind="a.fragile", how="crash"):
    wait_status(db, enqueue(db, kind, {"how": how}), "dead")
    return one.wait_event("kind.quarantined", DEADLINE_S, kind=kind)
