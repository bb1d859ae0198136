"""A long conversation with the chat example does not get slower. `make chat-turns` measures 100 turns."""

from statistics import median

import psutil

from supervisor import Chunk, cancel_jobs, enqueue, send, stream_of
from tests.support.service import ROOT
from tests.support.sizes import FULL

TURNS = 102 if FULL else 3
IDLE = """
select count(*) from chat_line
 where exists (select from supervisor.jobs where status = 'queued')
   and exists (select from supervisor.step where name = 'question' and state = 'waiting')
"""
HURRIED = """
import os, psycopg, jobs, model
model.WORD_S = 0
with psycopg.connect(os.environ["SUPERVISOR_DATABASE_URL"]) as conn:
    conn.execute(jobs.TABLES)
"""


def test_no_turn_replays_an_earlier_one_and_the_stream_keeps_them_all(db, service, tmp_path, report):
    (tmp_path / "hurried.py").write_text(HURRIED)
    running = service(
        handlers="hurried", processes=1, env={"PYTHONPATH": f"{tmp_path}:{ROOT}/docs/examples/chat:{ROOT}"}
    )
    worker, conn, seconds = psutil.Process(running.wait_event("worker.ready")["pid"]), db.connect(), []
    chat = enqueue(conn, "chat.converse")
    for turn in range(1, TURNS + 1):
        before = sum(worker.cpu_times()[:2])
        send(conn, chat, "question", f"Question {turn}")
        db.wait_for(IDLE, 2 * turn)
        seconds.append(sum(worker.cpu_times()[:2]) - before)
        assert db.value("select count(*) from supervisor.step") == 1
    cancel_jobs(conn, chat)
    chunks = [one.value for one in stream_of(conn, chat) if isinstance(one, Chunk)]
    shown = "".join(one if isinstance(one, str) else one["text"] for one in chunks)
    assert shown == db.value("select string_agg(text, '' order by number) from chat_line")
    if FULL:
        early, late = median(seconds[7:12]), median(seconds[97:102])
        report(f"processor time around turn 10: {early:.2f} s; around turn 100: {late:.2f} s, or {late / early:.1f} x")
