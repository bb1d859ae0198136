"""When a worker concludes that its prefetched jobs wait behind unusually long ones."""

from types import SimpleNamespace

import pytest

from supervisor.worker.claiming import claim_size


@pytest.mark.parametrize(
    ("usual_s", "still_s", "stopped"),
    [(0.001, 0.1, False), (0.001, 0.13, True), (0.008, 0.13, True), (0.03, 0.13, False), (0.03, 0.35, True)],
)
def test_a_stream_has_stopped_after_a_pause_far_longer_than_its_jobs(monkeypatch, usual_s, still_s, stopped):
    monkeypatch.setattr(claim_size, "time", SimpleNamespace(monotonic=lambda: still_s))
    capacity = claim_size.Capacity(10, None)
    for _ in range(100):
        capacity.ended(usual_s, 0.0)
    assert capacity.stream_has_stopped() == stopped
