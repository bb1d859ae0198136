"""When a worker concludes that its prefetched jobs wait behind unusually long ones."""

from types import SimpleNamespace

import pytest

from supervisor.service.worker.state import claim_size


@pytest.mark.parametrize(
    ("usual_s", "still_s", "stopped"),
    [(0.001, 0.1, False), (0.001, 0.13, True), (0.008, 0.13, True), (0.03, 0.13, False), (0.03, 0.35, True)],
)
def test_a_stream_has_stopped_after_a_pause_far_longer_than_its_jobs(monkeypatch, usual_s, still_s, stopped):
    monkeypatch.setattr(claim_size, "time", SimpleNamespace(monotonic=lambda: still_s))
    capacity = claim_size.Capacity(10, None)
    for _ in range(100):
        capacity.ended(usual_s, 0.0)
    assert capacity.is_stalled() == stopped


@pytest.mark.parametrize(("took_s", "prefetches"), [(0.002, True), (0.02, False)])
def test_jobs_with_recorded_starts_are_prefetched_only_if_many_share_a_claim(took_s, prefetches):
    capacity = claim_size.Capacity(1, None)
    for _ in range(100):
        capacity.ended(took_s, 0.0)
    assert capacity.room(0, 0, 0) > 1
    capacity.records_starts = True
    assert (capacity.room(0, 0, 0) > 1) is prefetches


@pytest.mark.parametrize(
    ("slots", "setting", "took_s", "prefetched"),
    [(10, None, 0.4, 0), (10, None, 0.2, 2), (1000, None, 0.4, 125), (10, 5, 0.4, 1)],
)
def test_long_jobs_are_prefetched_only_in_numbers_or_if_the_setting_is_given(slots, setting, took_s, prefetched):
    capacity = claim_size.Capacity(slots, setting)
    for _ in range(100):
        capacity.ended(took_s, 0.0)
    assert capacity.room(slots, 0, slots) == prefetched
