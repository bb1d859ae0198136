"""`run_agent` on real workers, with OpenAI's client, a mock model server and an MCP server: kills and deploys."""

import json
import os
import subprocess
import sys
import threading
from collections import Counter, defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from signal import SIGKILL
from uuid import uuid4

import pytest

from supervisor import Chunk, TakenBack, enqueue, result_of, signal, stream_of
from tests.support.page_programs import environment
from tests.support.service import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

HANDLERS = "tests.workflows.agent_server_handlers"
PLAN = [["refund 7", "stock 7"], ["close 7"], ["refund 8"]]
CALLS = ["model 0", "refund 7", "stock 7", "model 1", "ask", "close 7", "model 2", "refund 8", "model 3"]
ANSWER = "refund 7, stock 7, close 7, refund 8"
WAITING = "select count(*) from supervisor.step, supervisor.jobs where state = 'waiting' and status = 'queued'"


class Provider(BaseHTTPRequestHandler):
    def do_POST(self):
        server, body = self.server, json.loads(self.rfile.read(int(self.headers["content-length"])))
        messages = body.get("messages", [])
        turn = sum(one["role"] == "assistant" for one in messages)
        name = body.get("name", f"model {turn}")
        server.calls[name] += 1
        server.keys[name].add(body.get("key"))
        if name == "ask":
            server.approval = body["key"], {"approvals": dict.fromkeys(body["calls"], True)}
        with suppress(ConnectionError, ProcessLookupError):  # a parallel call may have killed the worker
            if name in server.kills and server.calls[name] == 1:
                os.kill(int(body["user"]), SIGKILL)
            self.send_response(server.status)
            self.send_header("content-type", "text/event-stream")
            self.send_header("retry-after", "900")
            self.end_headers()
            if messages and server.status == 200:
                self.answer(turn, messages)

    def answer(self, turn, messages):
        delta = {"content": ", ".join(one["content"] for one in messages if one["role"] == "tool")}
        if turn < len(PLAN):
            wanted = [{"name": name, "arguments": f'{{"order": {n}}}'} for name, n in map(str.split, PLAN[turn])]
            delta = {"tool_calls": [{"index": n, "id": uuid4().hex, "function": one} for n, one in enumerate(wanted)]}
        choice = {"index": 0, "delta": delta, "finish_reason": "stop"}
        chunk = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": "mock", "choices": [choice]}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\ndata: [DONE]\n\n".encode())


@pytest.fixture(scope="module")
def clients():
    place = ROOT / "build" / f"agent-clients-{sys.implementation.cache_tag}"
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--python", sys.executable, "--target", place]
    subprocess.run([*install, "--constraint", ROOT / "constraints.txt", "pydantic-ai-slim[mcp,openai]"], check=True)
    return place


@pytest.fixture
def provider(clients):
    with ThreadingHTTPServer(("127.0.0.1", 0), Provider) as server:
        server.calls, server.keys, server.kills, server.status = Counter(), defaultdict(set), (), 200
        url = f"http://127.0.0.1:{server.server_port}"
        server.env = {"MOCK_URL": url, "OPENAI_BASE_URL": url, "OPENAI_API_KEY": "none"}
        server.env |= {"PYTHONPATH": f"{ROOT}:{clients}", "PYDANTIC_AI_NO_VERSION_CHECK": "1"}
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def deploy(service, provider):
    quick = {"processes": 1, "retry_base_s": 0.01, "restart_backoff_s": 0}
    return lambda change="": service(handlers=HANDLERS, env=provider.env | {"DEPLOY": change}, **quick)


def test_an_agent_that_is_killed_in_every_call_has_each_effect_under_one_key(db, provider, deploy):
    provider.kills, conn = CALLS, db.connect()
    job = enqueue(conn, "shop.answer")
    deploy()
    db.wait_for(WAITING, 1, deadline_s=150)
    signal(conn, *provider.approval)
    assert result_of(conn, job, timeout=150) == ANSWER
    assert {name: len(keys) for name, keys in provider.keys.items()} == dict.fromkeys(CALLS, 1)
    for name in CALLS:  # a parallel call is also repeated if the other one is killed
        assert provider.calls[name] in ((2, 3) if name in PLAN[0] else (2,)), name
    read = list(stream_of(conn, job))
    gone = {one.part for one in read if isinstance(one, TakenBack)}
    assert "".join(one.value for one in read if isinstance(one, Chunk) and one.part not in gone) == ANSWER


@pytest.mark.parametrize("change", ["prompt", "model", "optional parameter", "required parameter", "renamed tool"])
def test_after_a_deploy_an_agent_finishes_or_stops_as_the_check_predicted(db, provider, deploy, tmp_path, change):
    is_safe, conn = change in ("prompt", "model", "optional parameter"), db.connect()
    enqueue(conn, "shop.answer")
    old = deploy()
    db.wait_for(WAITING, 1, deadline_s=90)
    old.stop()
    env = environment(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo, DEPLOY=change, **provider.env)
    command = [sys.executable, "-m", "supervisor", "check", "--handlers", HANDLERS]
    checked = subprocess.run(command, env=env, stdout=subprocess.PIPE, text=True)
    assert checked.returncode == (0 if is_safe else 4), checked.stdout
    assert "formerly" not in checked.stdout
    assert is_safe or "job.version" in checked.stdout
    signal(conn, *provider.approval)
    deploy(change)
    db.wait_for("select status from supervisor.jobs", "done" if is_safe else "dead", deadline_s=90)
    assert provider.calls == Counter(CALLS if is_safe else CALLS[:5])


def test_the_job_waits_as_long_as_the_provider_asks(db, provider, deploy):
    provider.status = 429
    enqueue(db.connect(), "shop.answer")
    assert deploy().wait_event("job.failed", 90)["retry_in_s"] == pytest.approx(900, abs=5)
