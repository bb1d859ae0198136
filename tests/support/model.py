"""A scripted language model: an API for chat completions on the loopback, which returns a test's messages."""

import json
from collections import Counter
from http.server import BaseHTTPRequestHandler
from threading import Event
from typing import Any

from tests.support.receiver import Receiver, status


class Model(Receiver):
    """Answers each conversation with *messages*, in order.

    Attributes:
        calls: How often each message was asked for, by its number in the conversation, from 0.
        conversation: The messages of the last call.
        odd: What is answered first, one for each call, before *messages* count.
    """

    def __init__(self, *messages: dict[str, Any], key: str = "") -> None:
        self.messages = messages
        self.calls: Counter[int] = Counter()
        self.conversation: list[dict[str, Any]] = []
        self.odd: list[Any] = []
        self._key = key
        self._held: dict[int, Event] = {}
        self._over = Event()
        super().__init__()
        self.answer = self._say

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server.server_port}/v1"

    def hold(self, *numbers: int) -> None:
        """Never answer the first call for each of these messages."""
        self._held = {number: Event() for number in numbers}

    def wait_held(self, number: int) -> None:
        """Return when such a call is there."""
        assert self._held[number].wait(20), f"no call for message {number}; so far: {self.calls}"

    def __exit__(self, *error: object) -> None:
        self._over.set()
        super().__exit__(*error)

    def _say(self, to: BaseHTTPRequestHandler) -> None:
        path, headers, body = self.requests[-1]
        assert path == "/v1/chat/completions"
        assert headers.get("authorization", "") == (f"Bearer {self._key}" if self._key else "")
        self.conversation = json.loads(body)["messages"]
        number = sum(message["role"] == "assistant" for message in self.conversation)
        self.calls[number] += 1
        if number in self._held and self.calls[number] == 1:
            self._held[number].set()
            self._over.wait()
        elif self.odd:
            self.odd.pop(0)(to)
        else:
            choice = {"index": 0, "message": self.messages[number], "finish_reason": "stop"}
            status(200, {"content-type": "application/json"}, json.dumps({"id": "c", "choices": [choice]}).encode())(to)


def says(text: str) -> dict[str, Any]:
    """An answer."""
    return {"role": "assistant", "content": text, "refusal": None}


def wants(*tools: tuple[str, object]) -> dict[str, Any]:
    """A message that calls tools, given by name and arguments. Arguments of type str are sent unchanged."""
    calls = [
        {
            "id": f"call_{number}",
            "type": "function",
            "function": {"name": name, "arguments": given if isinstance(given, str) else json.dumps(given)},
        }
        for number, (name, given) in enumerate(tools)
    ]
    return {"role": "assistant", "content": None, "tool_calls": calls}
