"""Answer a question with a language model that uses tools: an agent that survives deploys and crashes.

    await ask.enqueue(conn, question="Is it more than 100 days until 2027-05-01? Then ask ann for a date.")

    model --wants tools--> tools --> model --> ... --> its answer is the job's result

Every model call and every tool call is a step, whose result is recorded before the next call begins. If the worker dies
or is recycled, the replay repeats at most one call: the one that was in progress.

`ask_person` waits for a person, for days if necessary, without occupying a worker. `supervisor jobs show ID` shows the
question and the signal that the job waits for. Answer with: supervisor signal agent:ID:1 '"yes"'

To give the agent a tool, add a function to TOOLS. The model sees its name, its docstring and its arguments. A tool that
has side effects needs an idempotency key or a `find` function, like any other step (docs/workflows.md).

    no response, 408 409 425 429, 5xx  retried after Retry-After, or else after the backoff
    an invalid response                retried
    any other status                   dead at once; `supervisor jobs retry ID` resumes after the last finished step
    no answer after MOST_TURNS calls   dead; `supervisor jobs retry ID --from model` starts over
    an unknown tool, or bad arguments  the model receives the error, and can correct itself

Settings, from the environment:
    AGENT_URL      an OpenAI-compatible API for chat completions, as most providers have: http://127.0.0.1:11434/v1
    AGENT_MODEL    the name of the model there
    AGENT_KEY      the API key, if one is needed. Or set AGENT_KEY_FILE to a file that contains it

The page for users: docs/agents.md, with a model to try it.

Always true: the API key never appears in a payload, step, error or log, and is sent only to AGENT_URL.
"""

import contextlib
import json
import os
from collections.abc import Callable
from datetime import UTC, date, datetime
from http.client import HTTPException
from pathlib import Path
from typing import Annotated, Any, Final, Self
from urllib.error import HTTPError
from urllib.request import HTTPRedirectHandler, Request, build_opener

from pydantic import BaseModel, Field, TypeAdapter, ValidationError, model_validator
from pydantic_core import to_jsonable_python

from handlers.webhook import retry_after
from supervisor import Backoff, Cancel, Retry, SyncJob, workflow

MOST_TURNS: Final = 20
SILENCE_S: Final = 120.0
ANSWER_BYTES: Final = 1_000_000
QUOTED_CHARS: Final = 300

TRY_AGAIN: Final = frozenset({408, 409, 425, 429})


# -- tools ----------------------------------------------------------------------------------


def days_until(day: date) -> int:
    """Count the days from today until *day*."""
    return (day - datetime.now(UTC).date()).days


def ask_person(question: str) -> str:
    """Ask a person who knows more than you, or who must permit something."""
    return question  # the workflow waits for the answer. Here you can send the question by mail or chat


TOOLS: Final[dict[str, Callable[..., Any]]] = {tool.__name__: tool for tool in (days_until, ask_person)}


# -- the agent ------------------------------------------------------------------------------


class Function(BaseModel):
    """A tool by its name, and its arguments as JSON."""

    name: str
    arguments: str


class ToolCall(BaseModel, extra="allow"):
    """One tool that the model wants to use."""

    id: str
    function: Function


class Message(BaseModel, extra="allow"):
    """What the model says: an answer, or the tools that it wants first."""

    role: str
    content: str | None = None
    tool_calls: list[ToolCall] | None = None

    @model_validator(mode="after")
    def _says_something(self) -> Self:
        if not self.content and not self.tool_calls:
            raise ValueError("the model gave no answer and wants no tool")
        return self


@workflow("agent.ask", queue="agents", max_attempts=10, backoff=Backoff(base=2, cap=300), result_for=30 * 86_400)
def ask(job: SyncJob, question: str) -> str:
    """Return the model's answer to *question*."""
    messages: list[dict[str, Any]] = [{"role": "user", "content": question}]
    asked = 0
    for _ in range(MOST_TURNS):
        message: Message = job.step("model", call_model, messages)
        if not message.tool_calls:
            return str(message.content)
        messages.append(message.model_dump(exclude_unset=True))
        for call in message.tool_calls:
            result = job.step("tool", use_tool, call.function)
            if call.function.name == ask_person.__name__ and "error" not in result:
                asked += 1
                result = {"result": job.wait_for(f"agent:{job.id}:{asked}")}
            messages.append({"role": "tool", "tool_call_id": call.id, "content": json.dumps(result)})
    again = f"supervisor jobs retry {job.id} --dry-run --from model"  # a plain retry would get the stored answers
    raise Cancel(f"the model had no answer after {MOST_TURNS} calls. To preview a new start, tools included: {again}")


def use_tool(wanted: Function) -> dict[str, Any]:
    """Call the tool that the model wants, and return {"result": ...}; or {"error": ...} if the model is wrong."""
    tool = TOOLS.get(wanted.name)
    if tool is None:
        return {"error": f"there is no such tool; there are {', '.join(TOOLS)}"}
    try:
        return {"result": to_jsonable_python(_form(tool).validate_json(wanted.arguments))}
    except ValidationError as error:
        return {"error": str(error)}


def _form(tool: Callable[..., Any]) -> TypeAdapter[Any]:
    """Describes the arguments of *tool* for the model, and validates them. Validation calls the tool."""
    return TypeAdapter(tool)  # type: ignore[arg-type]  # it takes functions too


# -- the model ------------------------------------------------------------------------------


class Choice(BaseModel):
    """One of the answers that an API can give at once."""

    message: Message


class Completion(BaseModel, hide_input_in_errors=True):
    """A response from the API."""

    choices: Annotated[list[Choice], Field(min_length=1)]


class Refusal(BaseModel):
    """An error response from the API."""

    class Error(BaseModel):
        """The details of the error."""

        message: str

    error: Error


class _NoRedirects(HTTPRedirectHandler):
    """Refuses redirects, which would send the key to another address."""

    def redirect_request(self, *_: object, **__: object) -> None:
        return None


_http: Final = build_opener(_NoRedirects)


def call_model(messages: list[dict[str, Any]]) -> Message:
    """Return the model's next message."""
    tools = [
        {"name": name, "description": tool.__doc__, "parameters": _form(tool).json_schema()}
        for name, tool in TOOLS.items()
    ]
    body = {
        "model": _setting("AGENT_MODEL"),
        "messages": messages,
        "tools": [{"type": "function", "function": tool} for tool in tools],
    }
    url, key = _setting("AGENT_URL").rstrip("/") + "/chat/completions", _key()
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {key}"} if key else {})
    try:
        request = Request(url, json.dumps(body).encode(), headers)  # noqa: S310 - the address is your own setting
        with _http.open(request, timeout=SILENCE_S) as response:
            answer = response.read(ANSWER_BYTES)
    except HTTPError as error:
        raise _refused(error, key) from None
    except (OSError, HTTPException, ValueError) as error:
        # Only the name of the error: its text may quote what was sent.
        name = type(getattr(error, "reason", error)).__name__
        raise Retry(reason=f"the model's API could not be called: {name}") from None
    return Completion.model_validate_json(answer).choices[0].message


def _refused(error: HTTPError, key: str) -> Retry | Cancel:
    """What a status other than 200 means for the job."""
    reason = f"the model's API answered {error.code}"
    with contextlib.suppress(OSError, HTTPException, ValidationError):  # the status is what counts
        explanation = Refusal.model_validate_json(error.read(ANSWER_BYTES)).error.message
        reason += f": {(explanation.replace(key, '***') if key else explanation)[:QUOTED_CHARS]}"
    if error.code in TRY_AGAIN or error.code >= 500:
        return Retry(retry_after(error.headers.get("retry-after"), error.headers.get("date")), reason)
    return Cancel(reason)


def _setting(name: str) -> str:
    value = os.environ.get(name, "").strip()
    if not value:
        raise RuntimeError(f"{name} is not set: set it where the workers run")
    return value


def _key() -> str:
    """Return the API key, or an empty string. It is read on every call, so you can rotate the file."""
    file = os.environ.get("AGENT_KEY_FILE")
    key = (Path(file).read_text(encoding="utf-8") if file else os.environ.get("AGENT_KEY", "")).strip()
    if not (key.isascii() and key.isprintable()):
        raise RuntimeError("the key of the model's API holds a character that no key has")
    return key
