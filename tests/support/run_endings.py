"""What must become of a job, for every combination of the inputs that decide how a run ends."""

from typing import NamedTuple

ENDINGS = ("returned", "raised", "rejected", "suspended", "restarted", "restarted_unchanged")
_TABLE = """
stop     told  committed  returned     raised        rejected      suspended  restarted  restarted_unchanged
-        any   no         succeeded    by_exception  by_exception  waits      restarts   restarts
timeout  no    no         succeeded    timed_out     timed_out     waits      restarts   timed_out
timeout  yes   no         timed_out    timed_out     timed_out     waits      restarts   timed_out
frozen   no    no         succeeded    suspect       suspect       waits      restarts   restarts
frozen   yes   no         suspect      suspect       suspect       waits      restarts   restarts
cancel   no    no         succeeded    cancelled     cancelled     waits      cancelled  cancelled
cancel   yes   no         cancelled    cancelled     cancelled     waits      cancelled  cancelled
drain    no    no         succeeded    interrupted   interrupted   waits      restarts   restarts
drain    yes   no         interrupted  interrupted   interrupted   waits      restarts   restarts
recycle  no    no         succeeded    interrupted   interrupted   waits      restarts   restarts
recycle  yes   no         interrupted  interrupted   interrupted   waits      restarts   restarts
batch    no    no         succeeded    interrupted   interrupted   waits      restarts   restarts
batch    yes   no         interrupted  interrupted   interrupted   waits      restarts   restarts
lease    no    no         succeeded    lost          lost          waits      lost       lost
lease    yes   no         lost         lost          lost          waits      lost       lost
-        any   yes        succeeded    dead          succeeded     dead       dead       dead
any      no    yes        succeeded    dead          succeeded     dead       dead       dead
any      yes   yes        dead         dead          succeeded     dead       dead       dead
"""
_STOPS = {"-": [None], "any": ["timeout", "frozen", "cancel", "drain", "recycle", "batch", "lease"]}
_FLAGS = {"no": [False], "yes": [True], "any": [False, True]}


class Inputs(NamedTuple):
    stop: str | None
    was_told: bool
    has_committed: bool
    ending: str


VERDICTS = {
    Inputs(stop, was_told, committed == "yes", ending): "dead_after_commit" if verdict == "dead" else verdict
    for stops, told, committed, *verdicts in map(str.split, _TABLE.strip().splitlines()[1:])
    for stop in _STOPS.get(stops, [stops])
    for was_told in _FLAGS[told]
    for ending, verdict in zip(ENDINGS, verdicts, strict=True)
}
