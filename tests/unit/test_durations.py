"""A length of time means the same in a setting, an option and a rate."""

import pytest

from supervisor.core.features.queue_limits.api import read_rate
from supervisor.core.runtime.durations import parse_seconds
from supervisor.core.runtime.formatting import format_duration
from supervisor.core.settings.quoting import parse_in_field_unit
from supervisor.errors import InvalidQueue

LENGTHS = {"10s": 10, "5m": 300, "5 min": 300, "1h30m": 5400, "1.5H": 5400, "2d": 172_800, "1 week": 604_800}


@pytest.mark.parametrize(("text", "wanted"), LENGTHS.items())
def test_all_parsers_read_a_duration_alike(text, wanted):
    assert (parse_seconds(text), float(parse_in_field_unit(text, "lease_s")), read_rate(f"3/{text}")) == (
        wanted,
        wanted,
        (3, wanted),
    )
    assert parse_seconds(format_duration(wanted)) == wanted


@pytest.mark.parametrize("text", ["5M", "5x", "1h and 2m", "-5s", "1,5h", "1.2.3s"])
def test_all_parsers_refuse_a_bad_duration_alike(text):
    with pytest.raises(ValueError, match="not a duration"):
        parse_seconds(text)
    with pytest.raises(ValueError, match="with a valid unit"):
        parse_in_field_unit(text, "lease_s")
    with pytest.raises(InvalidQueue, match="must be like 10/s"):
        read_rate(f"3/{text}")


def test_an_option_takes_seconds_without_a_unit():
    assert [parse_seconds(text) for text in ("90", " 1.5 ", "1m30")] == [90, 1.5, 90]
