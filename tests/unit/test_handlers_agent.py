"""The agent example against a model on the loopback that answers wrongly, late or not at all."""

import json
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from handlers.agent import ask
from supervisor.testing import Ran, run
from tests.support.model import Model, says, wants
from tests.support.receiver import Receiver, status

KEY = "sk-key/that+must=not-be-seen"
FRIDAY = {"day": "2027-05-07"}
BROKEN = json.dumps({"error": {"message": f"Wrong key: {KEY}", "type": "x"}}).replace("/", "\\/").encode()


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AGENT_MODEL", "parrot")
    monkeypatch.setenv("AGENT_KEY", KEY)
    monkeypatch.delenv("AGENT_KEY_FILE", raising=False)


@pytest.fixture
def model(monkeypatch: pytest.MonkeyPatch) -> Iterator[Model]:
    with Model(wants(("days_until", FRIDAY)), says("soon"), key=KEY) as found:
        monkeypatch.setenv("AGENT_URL", found.url)
        yield found


def asked() -> Ran:
    ran = run(ask, "When is Friday?")
    assert KEY not in f"{ran.error} {ran.exception!r}"
    return ran


def told(model: Model) -> list[Any]:
    """What the tools gave the model."""
    return [json.loads(message["content"]) for message in model.conversation if message["role"] == "tool"]


def test_tools_are_used_and_their_results_go_to_the_model(model: Model) -> None:
    model.messages = (wants(("days_until", FRIDAY), ("days_until", {"day": "1970-01-01"})), says("soon"))
    assert asked().event == "done"
    today = datetime.now(UTC).date()
    expected = [
        (datetime(2027, 5, 7, tzinfo=UTC).date() - today).days,
        (datetime(1970, 1, 1, tzinfo=UTC).date() - today).days,
    ]
    assert [one["result"] for one in told(model)] == pytest.approx(expected, abs=1)  # midnight may pass meanwhile
    assert model.conversation[:2] == [{"role": "user", "content": "When is Friday?"}, model.messages[0]]
    sent = json.loads(model.requests[0][2])
    assert sent["model"] == "parrot"
    described = {tool["function"]["name"]: tool["function"]["parameters"] for tool in sent["tools"]}
    assert described["days_until"]["properties"]["day"]["format"] == "date"
    assert described["days_until"]["required"] == ["day"]


@pytest.mark.parametrize(
    ("tool", "arguments", "why"),
    [
        ("launch_rocket", {}, "no such tool; there are days_until, ask_person"),
        ("days_until", {"day": "soon"}, "valid date"),
        ("days_until", {}, "Missing required argument"),
        ("days_until", {**FRIDAY, "hour": 7}, "Unexpected keyword argument"),
        ("days_until", "", "Invalid JSON"),
        ("days_until", "no JSON", "Invalid JSON"),
        ("days_until", "7", "valid"),
        ("ask_person", {"text": "?"}, "Missing required argument"),  # no person is asked, so the job does not wait
    ],
)
def test_the_model_gets_feedback_on_its_mistakes(model: Model, tool: str, arguments: object, why: str) -> None:
    model.messages = (wants((tool, arguments)), says("I give up"))
    assert asked().event == "done"
    [answer] = told(model)
    assert why in answer["error"]


@pytest.mark.parametrize(
    ("code", "headers", "event", "due_s"),
    [
        (429, {"retry-after": "7"}, "failed", 7),
        (429, {}, "failed", 4),
        (500, {}, "failed", 4),
        (503, {"retry-after": "soon"}, "failed", 4),
        (400, {}, "dead", None),
        (401, {}, "dead", None),
        (404, {}, "dead", None),
    ],
)
def test_an_api_refusal_keeps_its_reason_without_the_key(
    model: Model, code: int, headers: dict[str, str], event: str, due_s: float | None
) -> None:
    """Its reason is kept, without the key that it quotes."""
    model.odd = [status(code, headers, BROKEN)]
    ran = asked()
    assert (ran.event, ran.due_in_s) == (event, due_s)
    assert f"answered {code}: Wrong key: ***" in (ran.error or "")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"<html>Bad gateway</html>",
        b"[]",
        b"{}",
        b'{"choices": []}',
        b'{"choices": [{"message": {"role": "assistant", "content": null}}]}',
        b'{"choices": [{"message": {"role": "assistant", "tool_calls": [{"id": 1}]}}]}',
        b'{"choices": [{"message": {"role": "assistant", "content": "\xff"}}]}',
        BROKEN,
    ],
)
def test_an_answer_that_cannot_be_read_is_a_failed_attempt(model: Model, body: bytes) -> None:
    model.odd = [status(200, {}, body)]
    ran = asked()
    assert (ran.event, ran.status, ran.due_in_s) == ("failed", "queued", 4)
    assert "Completion" in (ran.error or "")


def test_the_key_follows_no_redirect(model: Model) -> None:
    with Receiver() as other:
        model.odd = [status(302, {"location": other.url})]
        ran = asked()
        assert other.requests == []
    assert (ran.event, ran.error) == ("dead", "Cancel: the model's API answered 302")


def test_an_api_that_does_not_answer(monkeypatch: pytest.MonkeyPatch, model: Model) -> None:
    model.odd = [lambda to: to.connection.close()]
    assert asked().status == "queued"
    with socket.socket() as unheard:
        unheard.bind(("127.0.0.1", 0))  # nothing listens there
        monkeypatch.setenv("AGENT_URL", f"http://127.0.0.1:{unheard.getsockname()[1]}")
        ran = asked()
    assert (ran.status, ran.error) == ("queued", "Retry: the model's API could not be called: ConnectionRefusedError")


@pytest.mark.parametrize("name", ["AGENT_URL", "AGENT_MODEL"])
def test_a_missing_setting_is_named(monkeypatch: pytest.MonkeyPatch, model: Model, name: str) -> None:
    monkeypatch.delenv(name)
    assert f"{name} is not set" in (asked().error or "")


def test_the_key_may_be_in_a_file_or_missing(monkeypatch: pytest.MonkeyPatch, model: Model, tmp_path: Path) -> None:
    file = tmp_path / "key"
    file.write_text(f"{KEY}\n")
    monkeypatch.setenv("AGENT_KEY", "another")
    monkeypatch.setenv("AGENT_KEY_FILE", str(file))
    assert asked().event == "done"
    monkeypatch.delenv("AGENT_KEY_FILE")
    monkeypatch.delenv("AGENT_KEY")
    with Model(says("without")) as free:
        monkeypatch.setenv("AGENT_URL", free.url)
        assert asked().event == "done"


@pytest.mark.parametrize("key", [f"{KEY}\nx: y", f"{KEY}…", f"{KEY}\x7f"])
def test_a_key_with_odd_characters_is_not_quoted(monkeypatch: pytest.MonkeyPatch, model: Model, key: str) -> None:
    monkeypatch.setenv("AGENT_KEY", key)
    assert "holds a character that no key has" in (asked().error or "")
    assert model.requests == []


def test_a_model_that_never_finishes_is_stopped_after_20_calls(model: Model) -> None:
    model.messages = (wants(("days_until", FRIDAY)),) * 100
    ran = asked()
    again = "To preview a new start, tools included: supervisor jobs retry 0 --dry-run --from model"
    assert (ran.event, ran.error) == ("dead", f"Cancel: the model had no answer after 20 calls. {again}")
    assert model.calls.total() == 20


def test_a_question_to_a_person_suspends_the_job(model: Model) -> None:
    model.messages = (wants(("ask_person", {"question": "Is Friday fine?"})), says("fine"))
    ran = asked()
    assert (ran.event, ran.due_in_s) == ("waiting", None)
