"""The chat of docs/examples, started by its one command and used in a browser. `make chat-kills` is the long form."""

import random

import pytest

from tests.dashboard.example_app import served
from tests.support.browser import CANARY, PHONE
from tests.support.sizes import FULL
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

KILLS = 50 if FULL else 2
SHOWN = "return [...document.querySelectorAll('#lines p:not(.approval)')].map(p => [p.className, p.textContent])"


class Chat:
    def __init__(self, db, browser, app):
        self._db, self._browser, self._app = db, browser, app

    def say(self, text):
        self._browser.one("#send:enabled", 30)
        self._browser.one("input").send_keys(text + "\n")

    def stored(self):
        return [list(row) for row in self._db.rows("select role, text from chat_line order by number")]

    def agrees(self, lines):
        """Wait until so many lines are stored, and the page shows exactly these."""
        wait_until(lambda: len(self.stored()) == lines, 90, f"{lines} lines are stored", rest_s=0.1)
        self._browser.wait(lambda: self._browser.script(SHOWN) == self.stored(), 30, "the page shows what is stored")

    def broken_answers(self):
        return self._db.value("select count(*) from supervisor.stream_part where state = 'taken_back'")

    def kill_worker_at(self, line, words):
        """Kill the worker when the page shows so many words of this line."""
        shown = f"{SHOWN}[{line - 1}]?.[1].split(' ').length >= {words}"
        self._browser.wait(lambda: self._browser.script(shown), 60, "the answer has begun")
        self._app.kill_busy_workers()


@pytest.fixture
def chat(db, browser, tmp_path):
    with served("docs/examples/chat", db, browser, tmp_path) as app:
        yield Chat(db, browser, app)


def test_a_tool_waits_for_its_approval_across_a_crash_and_a_reload(db, browser, chat):
    browser.size(*PHONE)
    chat.say(f"Crash, and refund order 7 <img src=x onerror=window.{CANARY}=1>")
    browser.wait_text("Refund order 7?", "#lines", 60)
    chat.agrees(2)
    assert db.value("select errors -> 0 ->> 'error' like '%SIGKILL%' from supervisor.jobs")
    browser.driver.refresh()
    browser.one("#approval:not([hidden])", 30)
    assert db.rows("select from refund") == []
    browser.script("approve.click(); approve.click()")
    chat.agrees(4)
    chat.say("Refund order 8")
    browser.wait_text("Refund order 8?", "#lines", 60)
    browser.screenshot("chat-phone")
    browser.one("#refuse").click()
    chat.agrees(8)
    assert db.rows("select order_id from refund") == [(7,)]
    browser.quiet()


@pytest.mark.timeout(120 + 30 * KILLS)
def test_the_page_shows_the_stored_answer_after_each_kill(chat, report):
    chance, lines = random.Random(7), 0
    while chat.broken_answers() < KILLS:  # a kill that comes after the end of its answer does not count
        lines += 2
        chat.say("Tell me more")
        chat.kill_worker_at(lines, chance.randint(1, 15))
        chat.agrees(lines)
    report(f"{lines // 2} kills, {chat.broken_answers()} in mid-answer: the page showed the stored text after each")
