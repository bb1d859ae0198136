"""Forecasts: a replayed hour of mixed load, and what cannot be known."""

import heapq
import random
from collections import deque

from supervisor.core.features.forecast.estimate import ForecastFacts, Load, forecast

HOUR = 3600.0
WINDOW = 900.0
KINDS = {"mail": 0.3, "image": 2.0, "report": 15.0}  # medians in seconds; one run in forty takes four times as long
SLOTS = 4  # of a worker


class Hour:
    """Jobs arrive steadily and in bulks, in two queues and priorities. Three to five workers die and join."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.events, self.queued, self.running = [], {}, {}
        self.ended, self.lines = deque(), {"default": [], "other": []}
        self.workers = {0, 1, 2, 3}
        self.started_at, self.ended_at, self.answers = {}, {}, []
        self.next_id, self.next_worker = 0, 4
        self.plan(0.0, "arrive")
        self.plan(40.0, "bulk")
        self.plan(60.0, "die")
        self.plan(120.0, "ask")

    def plan(self, at, what, *more):
        heapq.heappush(self.events, (at, self.random.random(), what, more))

    def add(self, now, queue, priority, kind):
        self.next_id += 1
        self.enter(self.next_id, (queue, priority, kind, now))

    def enter(self, job, what):
        self.queued[job] = what
        heapq.heappush(self.lines[what[0]], self.place(job))

    def run(self):
        while self.events:
            now, _, what, more = heapq.heappop(self.events)
            if now > HOUR and what in ("arrive", "bulk", "die", "ask"):
                continue
            getattr(self, what)(now, *more)
            self.start(now)
        return self

    def arrive(self, now):
        self.add(now, self.random.choice(["default", "default", "other"]), self.random.choice([0, 0, -5]), self.kind())
        self.plan(now + self.random.expovariate(3.0), "arrive")

    def bulk(self, now):
        kind = self.kind()
        for _ in range(self.random.randrange(20, 600) if kind != "report" else 40):
            self.add(now, "default", 0, kind)
        self.plan(now + self.random.uniform(60, 240), "bulk")

    def kind(self):
        return self.random.choices(list(KINDS), [20, 8, 1])[0]

    def die(self, now):
        """A worker dies and is replaced in a second; now and then a machine leaves, or joins."""
        gone = self.random.choice(sorted(self.workers))
        self.workers.remove(gone)
        for job, (worker, _, what) in list(self.running.items()):
            if worker == gone:
                del self.running[job]
                self.enter(job, what)
                self.started_at.pop(job)
        left = len(self.workers)
        for _ in range(2 if left < 3 else self.random.choice([0, 1, 1, 1, 2]) if left < 5 else 0):
            self.plan(now + 1.0, "join")
        self.plan(now + self.random.uniform(30, 180), "die")

    def join(self, now):
        self.workers.add(self.next_worker)
        self.next_worker += 1

    def start(self, now):
        while len(self.running) < SLOTS * len(self.workers) and self.queued:
            lines = self.lines[self.random.choice([queue for queue, jobs in sorted(self.lines.items()) if jobs])]
            job = heapq.heappop(lines)[-1]
            busy = [worker for worker, _, _ in self.running.values()]
            worker = next(one for one in sorted(self.workers) if busy.count(one) < SLOTS)
            what = self.queued.pop(job)
            self.running[job] = (worker, now, what)
            self.started_at[job] = now
            took = KINDS[what[2]] * self.random.lognormvariate(0, 0.4) * (4 if self.random.random() < 0.025 else 1)
            self.plan(now + took, "end", job, now)

    def end(self, now, job, began):
        if self.running.get(job, (0, -1.0))[1] != began:
            return  # its worker died meanwhile
        _, _, (queue, priority, kind, _) = self.running.pop(job)
        self.ended_at[job] = now
        self.ended.append((now, queue, priority, kind, now - began))

    def place(self, job):
        return self.queued[job][1], self.queued[job][3], job

    def ask(self, now):
        """A user asks for one of the jobs, queued or running."""
        self.plan(now + 2.0, "ask")
        while self.ended and self.ended[0][0] < now - WINDOW:
            self.ended.popleft()
        waiting = sorted(self.queued)
        if job := self.random.choice(waiting) if waiting else None:
            self.answers.append((job, now, forecast(self.facts(now, job))))

    def facts(self, now, job):
        queue, priority, kind, run_at = self.queued[job]
        before = {}
        for one, what in self.queued.items():
            if what[0] == queue and self.place(one) < self.place(job):
                before[what[2]] = before.get(what[2], 0) + 1
        load = {}
        for _, *lane, took in self.ended:
            runs, sum_s = load.get(tuple(lane), (0, 0.0))
            load[tuple(lane)] = runs + 1, sum_s + took
        runs = sorted(took for _, _, _, one, took in self.ended if one == kind)
        even = [runs[round(step * (len(runs) - 1) / 20)] for step in range(21)] if runs else []
        return ForecastFacts(
            now, "queued", queue, priority, kind, run_at, before=before, slots=SLOTS * len(self.workers),
            seen_s=min(now, WINDOW), load=[Load(*lane, *sums) for lane, sums in load.items()],
            runs_s=even, runs=len(runs),
        )  # fmt: skip


def test_nine_of_ten_answers_hold_in_an_hour_of_mixed_load_with_workers_that_die_and_join():
    held, asked, vague = 0, 0, []
    for seed in range(2):
        hour = Hour(seed).run()
        for job, now, found in hour.answers:
            if found.end is None:
                continue
            asked += 1
            start, end = hour.started_at[job], hour.ended_at[job]
            held += (
                found.start.earliest.timestamp() - 0.01 <= start <= found.start.latest.timestamp()
                and found.end.earliest.timestamp() - 0.01 <= end <= found.end.latest.timestamp()
            )
            if start - now > 20:
                vague.append((found.start.latest - found.start.earliest).total_seconds() / (start - now))
    assert asked > 400
    assert held / asked >= 0.9
    assert sorted(vague)[len(vague) // 2] < 2, "a range that says nothing always holds"


def test_a_missing_estimate_has_a_reason():
    def why(**facts):
        return forecast(
            ForecastFacts(
                **{"now": 100.0, "status": "queued", "queue": "q", "priority": 0, "kind": "k", "slots": 4} | facts
            )
        )

    assert why(waits_for="other jobs").unknown == "the job waits for other jobs"
    assert why(held="queue q is paused").unknown == "queue q is paused"
    assert why(slots=0).unknown == "no supervisor is running"
    assert why(before={"k": 9}).start is None
    free = why()
    assert (free.start.earliest.timestamp(), free.end) == (100.0, None)
    assert "no job of kind k has finished recently" in free.unknown
    assert why(run_at=500.0).start.earliest.timestamp() == 500.0
    long = why(status="running", started_at=50.0, runs_s=[1.0, 40.0], runs=9)
    assert long.unknown == "it has already run longer than any recent job of its kind"
    assert why(status="running", started_at=50.0).unknown == "no job of this kind has finished recently"
    assert why(status="running", started_at=50.0, runs_s=[1.0, 60.0], runs=9).end.latest.timestamp() == 112.0
    assert why(status="dead", started_at=1.0, finished_at=2.0).unknown is None


def test_limits_of_the_queue_count():
    load = [Load("q", 0, "k", 100, 100.0)]

    def start(**facts):
        found = forecast(
            ForecastFacts(0.0, "queued", "q", 0, "k", before={"k": 100}, slots=10, seen_s=100.0, load=load, **facts)
        )
        return found.start.latest.timestamp()

    assert start(most_running=1) > 5 * start()
    assert start(rate=0.1) > 1000
