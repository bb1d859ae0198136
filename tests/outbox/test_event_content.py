"""What an event from a broker says: its payload and attributes, in each mode of CloudEvents and without one."""

import json
from datetime import UTC, datetime
from typing import Any

import pytest

from supervisor.errors import InvalidJob
from supervisor.outbox.driver import Delivery, split_headers
from supervisor.outbox.event_content import decode_content

EVENT = {"specversion": "1.0", "id": "7", "source": "/s", "type": "t"}
STRUCTURED = {"content-type": "application/cloudevents+json; charset=utf-8"}


def delivery(body: Any, headers: dict[str, Any] | None = None) -> Delivery:
    attributes, others = split_headers(headers or {})
    return Delivery("t", json.dumps(body).encode(), attributes, others, None, event_id="stream:1")


@pytest.mark.parametrize("headers", [STRUCTURED, {}, {"traceparent": "00-a-b-01"}])
def test_an_envelope_is_unwrapped_even_without_its_header(headers: dict[str, str]) -> None:
    """NATS's binding knows no header for it."""
    one = delivery({**EVENT, "data": {"n": 1}}, headers)
    assert decode_content(one) == ('{"n":1}', EVENT)
    assert (one.event_id, one.attributes["source"]) == ("7", "/s")


def test_the_data_of_an_envelope_keeps_the_digits_of_its_numbers() -> None:
    data = '{"amount":1.000000000000000001}'
    body = json.dumps({**EVENT, "data": "DATA"}).replace('"DATA"', data)
    assert decode_content(Delivery("t", body.encode(), {}, {}, None, event_id="stream:1"))[0] == data


@pytest.mark.parametrize(
    ("body", "headers"),
    [
        ({**EVENT, "data": {}}, {"ce-id": "9", "ce-source": "/other"}),
        ({**EVENT, "data": {}}, {"content-type": "application/json"}),
        ({"specversion": "1.0", "id": "7"}, {}),
        ({**EVENT, "id": 7}, {}),
        (["specversion"], {}),
    ],
)
def test_data_that_only_resembles_an_envelope_is_the_payload(body: Any, headers: dict[str, str]) -> None:
    one = delivery(body, headers)
    assert json.loads(decode_content(one)[0]) == body
    assert one.event_id == "stream:1"


def test_attributes_are_written_as_cloudevents_writes_them() -> None:
    one = delivery({**EVENT, "subject": None, "sampled": True, "tries": 3, "data_base64": "eyJuIjogMX0="}, STRUCTURED)
    assert decode_content(one) == ('{"n": 1}', {**EVENT, "sampled": "true", "tries": "3"})


@pytest.mark.parametrize("data", ["eyJuIjogMX0", "/w==", "é", 7])
def test_data_that_cannot_be_decoded_is_refused(data: Any) -> None:
    with pytest.raises(InvalidJob, match="data_base64"):
        decode_content(delivery({**EVENT, "data_base64": data}, STRUCTURED))


def test_headers_of_any_broker_are_texts_and_null_is_not_set() -> None:
    """Kafka's values are bytes or null, RabbitMQ's have types."""
    given: dict[str, Any] = {
        "ce_id": b"7", "ce_subject": None, "cloudEvents:sampled": False, "trace": None, "n": 3,
        "cloudEvents:time": datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC),
    }  # fmt: skip
    assert split_headers(given) == ({"id": "7", "sampled": "false", "time": "2026-01-02T03:04:05Z"}, {"n": "3"})
