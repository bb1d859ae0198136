"""The rules for starting jobs, replayed without processes or clocks."""

import itertools

from supervisor.worker.pacing import ANY_NUMBER, STALL_S, Avoided, Key, Pace, Placed

SLOTS = 10


class Worker:
    """Starts and ends jobs under a `Pace`, at times that the test sets."""

    def __init__(self, exempt: frozenset[str] = frozenset()) -> None:
        self.pace = Pace(exempt)
        self.now = 1000.0
        self.running: dict[Key, Placed] = {}
        self._ids = itertools.count(1)

    def start(self, kind: str, most: int = SLOTS, priority: int = 0) -> int:
        """Start as many jobs of *kind* as the rules and the slots allow, and return their number."""
        for started in range(most):
            key, job = (next(self._ids), 1), Placed(kind, priority, self.now)
            if len(self.running) == SLOTS or not (kind in self.pace.unpaced or self.pace.start(key, job)):
                return started
            self.running[key] = job
        return most

    def of(self, kind: str) -> dict[Key, Placed]:
        return {key: job for key, job in self.running.items() if job.kind == kind}

    def end(self, kind: str, used_s: float = 0.0) -> None:
        key = next(iter(self.of(kind)))
        self.pace.ended(key, self.running.pop(key), used_s, self.now)

    def after(self, seconds: float, computing: str = "", waiting: str = "", waiters: int = 1) -> None:
        """Let time pass, in which the jobs of one kind compute and some of another kind wait for connections."""
        self.now += seconds
        if computing:
            self.pace.computes(self.of(computing), seconds, self.now)
        if waiting:
            self.pace.waits(self.of(waiting), waiters, seconds, self.now)
        for window in list(self.pace.windows()):
            kinds = {job.kind for job in window.jobs.values()}
            self.pace.observed(window, self.now, is_busy=computing in kinds, waits=waiting in kinds)

    def learn(self, kind: str, used_s: float) -> None:
        self.start(kind, 1)
        self.now += used_s
        self.end(kind, used_s)


def test_jobs_that_wait_double_until_the_slots_are_full_and_are_then_prefetched():
    worker, started = Worker(), []
    for _ in range(5):
        started.append(worker.start("fetch"))
        worker.after(0.011)
    assert started == [1, 1, 2, 4, 2]
    assert worker.pace.claim_size(SLOTS, free=0) == 0
    worker.after(0.1)
    assert worker.pace.claim_size(SLOTS, free=0) == ANY_NUMBER


def test_a_kind_whose_run_was_cheap_needs_no_place_and_its_claims_grow_quickly():
    worker, sizes = Worker(), []
    assert worker.pace.claim_size(SLOTS) == 1
    worker.learn("mail", 0.001)
    for _ in range(3):
        sizes.append(worker.pace.claim_size(SLOTS))
        worker.pace.claimed(sizes[-1])
    assert sizes == [8, 40, ANY_NUMBER]
    assert worker.start("mail") == SLOTS


def test_jobs_that_compute_run_one_after_the_other():
    worker = Worker()
    for _ in range(5):
        assert worker.start("render") == 1
        worker.after(0.2, computing="render")
        assert worker.start("render") == 0
        assert worker.pace.avoided(worker.now) == Avoided(frozenset({"render"}), 0)
        worker.end("render", 0.2)
        assert worker.pace.claim_size(SLOTS) == 1


def test_a_job_that_only_waits_for_a_processor_keeps_its_window_closed():
    worker = Worker()
    worker.start("render")
    worker.now += 0.5
    worker.pace.observed(worker.pace.window_of("render"), worker.now, is_busy=True, waits=False)
    assert worker.start("render") == 0


def test_kinds_that_compute_share_one_window_and_leave_the_slots_to_others():
    worker = Worker()
    for kind, used_s in (("render", 0.2), ("resize", 0.3), ("mail", 0.0)):
        worker.learn(kind, used_s)
    assert [worker.start(kind) for kind in ("render", "resize", "mail")] == [1, 0, SLOTS - 1]
    assert worker.pace.avoided(worker.now) == Avoided(frozenset({"render", "resize"}), 0)


def test_short_computing_jobs_run_in_pairs():
    worker = Worker()
    worker.learn("thumbnail", 0.02)
    assert worker.start("thumbnail") == 2


def test_a_busy_worker_gains_one_place_a_second_and_loses_them_when_jobs_finish():
    worker = Worker()
    for _ in range(4):
        assert worker.start("render") == 1
        worker.after(0.6 * STALL_S, computing="render")
        assert worker.start("render") == 0
        worker.after(0.6 * STALL_S, computing="render")
    started = []
    for _ in range(6):
        worker.after(0.1, computing="render")
        worker.end("render", 1.0)
        started.append(worker.start("render"))
    assert len(worker.running) == 1


def test_a_more_urgent_job_needs_no_place_but_the_next_of_its_priority_does():
    worker = Worker()
    worker.learn("render", 0.2)
    assert [worker.start("render", priority=priority) for priority in (0, 5, -1, -1, -2)] == [1, 0, 1, 0, 1]


def test_after_a_pause_a_cheap_kind_has_to_show_again_that_it_is_cheap():
    worker = Worker()
    worker.learn("any", 0.0)
    worker.pace.claimed(3000)
    worker.pace.went_cold()
    assert (worker.pace.claim_size(SLOTS), worker.start("any")) == (1, 1)
    worker.after(0.05, computing="any")
    assert worker.start("any") == 0


def test_a_cheap_kind_that_begins_to_compute_is_paced_and_later_recovers():
    worker = Worker()
    worker.learn("any", 0.0)
    worker.start("any", 3)
    worker.after(0.05, computing="any")
    assert worker.start("any") == 0
    for _ in range(3):
        worker.end("any", 0.05)
    for _ in range(6):
        worker.learn("any", 0.0)
    assert worker.start("any") == SLOTS


def test_one_long_job_does_not_hold_up_the_cheap_jobs_of_its_kind():
    worker = Worker()
    worker.start("any")
    worker.after(1.1, computing="any")
    long = worker.running.popitem()
    for _ in range(8):
        worker.start("any")
        worker.end("any")
    assert worker.start("any") + len(worker.running) >= 5
    assert long[0] in worker.pace.placed


def test_a_kind_that_computes_after_a_wait_is_observed_for_longer():
    worker = Worker()
    worker.learn("report", 1.0)
    worker.start("report")
    worker.after(0.05)
    assert worker.start("report") == 0
    worker.after(0.06)
    assert worker.start("report") == 1


def test_no_job_of_a_kind_starts_while_others_wait_for_a_connection():
    worker = Worker()
    for kind in ("totals", "mail"):
        worker.learn(kind, 0.0)
    worker.start("totals", 6)
    worker.after(0.2, waiting="totals", waiters=4)
    worker.after(5 * STALL_S, waiting="totals", waiters=4)
    assert worker.pace.crowded() == ["totals"]
    assert worker.pace.avoided(worker.now) == Avoided(frozenset({"totals"}), 0)
    started = []
    for _ in range(5):
        worker.end("totals")
        started.append(worker.start("totals"))
    assert started == [0, 0, 0, 1, 1], "two have a connection, and one waits for it"
    assert worker.start("mail") == SLOTS - 3


def test_brief_waits_for_connections_change_nothing():
    worker = Worker()
    worker.learn("totals", 0.0)
    worker.start("totals", 5)
    worker.after(0.02, waiting="totals", waiters=3)
    assert worker.start("totals") == 5


def test_a_kind_is_no_longer_crowded_when_nothing_has_waited_for_a_second():
    worker = Worker()
    worker.learn("totals", 0.0)
    worker.start("totals", 3)
    worker.after(0.2, waiting="totals")
    worker.after(0.1)
    assert worker.start("totals") == 1
    worker.after(1.0)
    worker.end("totals")
    assert worker.start("totals") == SLOTS - 3


def test_batches_are_never_paced():
    worker = Worker(exempt=frozenset({"index"}))
    worker.start("index", 2)
    worker.after(0.5, computing="index")
    worker.end("index", 0.5)
    worker.pace.went_cold()
    assert (worker.pace.claim_size(SLOTS), worker.start("index")) == (ANY_NUMBER, SLOTS - 1)


def test_a_worker_with_a_batch_handler_keeps_claims_small_only_in_a_backlog_of_other_kinds():
    worker = Worker(exempt=frozenset({"index"}))
    sizes = []
    for backlog in (set(), {"render"}, {"render", "index"}):
        worker.pace.saw_backlog(backlog)
        worker.learn("render", 0.2)
        sizes.append(worker.pace.claim_size(SLOTS))
        assert worker.pace.claim_size_for_others(SLOTS) == ANY_NUMBER
    assert sizes == [ANY_NUMBER, 1, ANY_NUMBER]


def test_claims_that_skip_a_computing_job_stay_large_until_another_kind_needs_a_place():
    worker = Worker()
    worker.learn("mail", 0.001)
    for _ in range(30):
        worker.pace.claimed(1)
        worker.learn("render", 0.2)
    worker.start("render")
    assert worker.pace.claim_size_for_others(SLOTS) == 1
    worker.pace.claimed(20)
    worker.after(0.05, computing="render")
    assert (worker.pace.claim_size(SLOTS), worker.pace.claim_size_for_others(SLOTS)) == (1, ANY_NUMBER)
    worker.start("new")
    assert worker.pace.claim_size_for_others(SLOTS) == 1


def test_short_computing_jobs_follow_each_other_at_once_next_to_a_long_one():
    worker = Worker()
    worker.learn("resize", 0.06)
    worker.start("report")
    worker.after(1.1 * STALL_S, computing="report")
    for _ in range(5):
        assert worker.start("resize") == 1
        worker.after(0.12, computing="report")
        worker.end("resize", 0.06)
    worker.end("report", 2.0)
    assert worker.start("resize") == 1
