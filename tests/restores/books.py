"""Restores one backup, and compares the provider's records with what must hold."""

from collections import Counter
from collections.abc import Iterator
from datetime import datetime, timedelta
from random import Random

from supervisor import cancel_jobs, signal
from supervisor.schedules import next_ticks, schedules
from tests.restores import shop
from tests.restores.procedures import ByTheManual, Incident, Seen, subject_of
from tests.restores.shop import provider
from tests.restores.world import ROUND, SAGAS, Run, World

Violation = tuple[str, str]
"""Its sort, and its subject."""


class Restore:
    """The backup at the moment *taken* of *run*. The database is lost at a later moment, and restored a while after."""

    def __init__(self, world: World, run: Run, taken: int, rng: Random) -> None:
        self._world, self._run, self._taken = world, run, taken
        self._lost = rng.randrange(taken, len(run.moments))
        backup, loss = run.moments[taken], run.moments[self._lost]
        self._calls = run.calls[: loss.calls]
        shipped = {call.subject for call in self._calls if call.action == "ship"}
        self._incident = Incident(loss.now, self._calls[backup.calls :], backup.unfinished - loss.unfinished, shipped)
        self._restarted_at = loss.now + ROUND * rng.randrange(5)
        self._deadlines_pass = rng.random() < 0.5
        self._jobs: dict[int, dict] = {}
        self._beat_entries: set[str] = set()
        self.totals: Counter[str] = Counter()

    def check(self, operator: ByTheManual) -> Iterator[Violation]:
        seen = self._play(operator, only_look=True)
        yield from self._new_keys()
        self.totals.update(
            f"{sort.replace(' ', '_')}s_with_the_same_key"
            for made in provider.dropped
            if (sort := shop.sort_of(made)) and made.key != f"{made.action} {made.subject}"
        )
        for subject in _repeated():
            self.totals["repeated_if_only_listed"] += 1
            if not self._is_announced(subject, seen):
                yield "repeated unannounced", subject
        at_risk = {*_repeated(), *_shipped_and_refunded()}

        seen = self._play(operator, only_look=False)
        yield from self._new_keys()
        yield from (("repeated", subject) for subject in _repeated())
        yield from (("shipped and refunded", subject) for subject in _shipped_and_refunded())
        yield from (("missed run did not fire", subject) for subject in self._missed_runs() - _subjects())
        yield from (("left unfinished", str(job_id)) for job_id in self._world.unfinished())
        for job in (self._jobs[job_id] for job_id in seen.cancelled):
            subject = subject_of(job)
            is_sound = job["kind"] in SAGAS and job["finish_by"] is None
            if is_sound and subject not in at_risk and subject not in _subjects("refund"):
                yield "sound saga cancelled", subject
        self.totals.update(
            jobs_listed=len(seen.jobs),
            jobs_running=sum(job["status"] == "running" for job in seen.jobs),
            jobs_cancelled=len(seen.cancelled),
            compensations_listed=sum(job["kind"].endswith(".compensate") for job in seen.jobs),
            schedules_skipped=sum(one["scheduler"] == "supervisor" for one in seen.schedules),
            celery_entries_skipped=sum(one["scheduler"] == "celery" for one in seen.schedules),
            missed_runs=len(self._missed_runs()),
        )

    def _new_keys(self) -> Iterator[Violation]:
        """The effects that a job which the queue has created has repeated under another key."""
        first_keys: dict[tuple[str, str], str] = {}
        for made in provider.calls:
            if first_keys.setdefault(made[:2], made.key) != made.key and (sort := shop.sort_of(made)):
                yield f"{sort} with a new key", f"{made.action} {made.subject}"

    def _play(self, operator: ByTheManual, *, only_look: bool) -> Seen:
        world = self._world
        provider.now, provider.calls, provider.dropped = self._restarted_at, list(self._calls), []
        world.restore(self._run.backups[self._taken], deadlines_pass=self._deadlines_pass)
        self._jobs = dict(world.db.rows("select id, to_jsonb(job) from supervisor.job"))
        self._beat_entries = {key for [key] in world.db.rows("select key from supervisor.celery_state")}
        seen = operator.follow(self._incident, only_look=only_look)
        for moment, job_id in self._run.cancellations:  # step 3 of the manual
            if self._taken < moment <= self._lost and job_id in self._jobs.keys() - seen.cancelled:
                cancel_jobs(world.conn, job_id)
        for subject in self._run.sagas:
            signal(world.conn, f"packed {subject}")
        world.resume()
        return seen

    def _is_announced(self, subject: str, seen: Seen) -> bool:
        if any(subject_of(self._jobs[job["id"]]) == subject for job in seen.jobs):
            return True
        name, _, tick = subject.partition("@")
        return any(
            one["name"] == name and _time(one["first"]) <= _time(tick) < _time(one["next"]) for one in seen.schedules
        )

    def _missed_runs(self) -> set[str]:
        """The runs between the loss and the restart that the schedules' policies make up."""
        lost_at, runs = self._incident.lost_at, set()
        for one in schedules(self._world.conn):
            if one.state == "open":
                ticks = next_ticks(one.cron, tz=one.tz, count=10, after=lost_at)
                ticks = [tick for tick in ticks if tick <= self._restarted_at][-max(one.missed, 1) :]
                kept = [tick for tick in ticks if one.missed or self._restarted_at - tick <= timedelta(minutes=1)]
                runs |= {shop.run_of(one.name, tick) for tick in kept}
        # An entry that the backup lacks is new, so it has missed nothing.
        latest = {name: shop.latest_beat_run(name) for name in self._beat_entries & shop.BEAT_PERIODS.keys()}
        return runs | {shop.run_of(name, tick) for name, tick in latest.items() if tick > lost_at}


def _time(text: str) -> datetime:
    return datetime.fromisoformat(text)


def _subjects(action: str = "") -> set[str]:
    return {call.subject for call in provider.calls if call.action.startswith(action)}


def _repeated() -> list[str]:
    keys = Counter((call.action, call.subject) for call in provider.calls)
    return sorted({subject for (_, subject), count in keys.items() if count > 1})


def _shipped_and_refunded() -> list[str]:
    return sorted(_subjects("ship") & _subjects("refund"))
