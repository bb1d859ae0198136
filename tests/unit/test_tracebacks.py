"""A traceback that is stored or shown has the application's code and the line that raised, and marks each cut."""

import json
import traceback
from unittest.mock import Mock

import pytest

from supervisor.core.model.outcome import MAX_ERROR_BYTES, Cancel, InDoubt, Outcome, Retry, Unavailable
from supervisor.core.runtime import log
from supervisor.core.runtime.causes import with_causes
from supervisor.core.runtime.tracebacks import shorten_traceback, with_full_errors
from supervisor.tools.cli.mcp_answers import to_limited_json
from supervisor.workflows.calls import gather

HEAD = "KeyError: 'anvil'\nTraceback (most recent call last):\n"
PACKAGES = "/venv/lib/python3.12/site-packages"


def frame(file: str, function: str = "run") -> str:
    return f'  File "{file}", line 7, in {function}\n    call()\n    ^^^^^^\n'


OURS = frame(f"{PACKAGES}/supervisor/service/main.py")
THREAD = frame("/usr/lib/python3.12/concurrent/futures/thread.py")
LIBRARY = frame(f"{PACKAGES}/httpx/_api.py")
APP = frame("/srv/supervisor/shop.py", "weigh")


def test_our_frames_are_folded_and_a_second_pass_changes_nothing() -> None:
    short = shorten_traceback(HEAD + OURS + THREAD + OURS + APP + OURS + APP)
    assert short == f"{HEAD}  [... 3 frames of pg-supervisor ...]\n{APP}  [... 1 frame of pg-supervisor ...]\n{APP}"
    assert shorten_traceback(short) == short


def test_our_frames_of_a_worker_on_windows_are_folded() -> None:
    assert "invoke" not in shorten_traceback(HEAD + frame(r"C:\v\Lib\site-packages\supervisor\invoke.py") + APP)


def test_the_frame_that_raised_stays_even_if_it_is_ours() -> None:
    assert shorten_traceback(HEAD + APP + OURS + OURS).endswith(f"[... 1 frame of pg-supervisor ...]\n{OURS}")


def test_frames_of_libraries_are_left_out_before_those_of_the_application() -> None:
    short = shorten_traceback(HEAD + APP + LIBRARY * 50, 300)
    assert short == f"{HEAD}{APP}  [... 49 frames of libraries ...]\n{LIBRARY}"


def test_the_stack_of_a_crash_keeps_its_innermost_frame_which_comes_first() -> None:
    head = "Current thread 0x1 (most recent call first):\n"
    short = shorten_traceback(head + LIBRARY * 50 + APP + OURS * 3, 400)
    assert short.startswith(f"{head}{LIBRARY}  [... 49 frames of libraries ...]\n{APP}")


def test_a_long_message_loses_its_middle() -> None:
    short = shorten_traceback("x" * 5000 + HEAD + APP, 500)
    assert len(short) <= 500
    assert short.startswith("xxx")
    assert short.endswith(APP)
    assert " characters left out ...]" in short


def weigh(message: str = "anvil") -> None:
    raise KeyError(message)


def raised_through_us() -> BaseException:
    with pytest.raises(KeyError) as caught:
        list(with_causes(ValueError(), lambda _: weigh()))
    return caught.value


def test_members_of_groups_and_causes_are_folded_in_the_format_of_python() -> None:
    group = BaseExceptionGroup("two", [raised_through_us(), raised_through_us()])
    group.__cause__ = raised_through_us()
    short = shorten_traceback("".join(traceback.format_exception(group)))
    assert "causes.py" not in short
    assert short.count("[... 1 frame of pg-supervisor ...]") == short.count("in weigh") == 3


def test_a_stored_error_has_our_frames_folded() -> None:
    stored = str(Outcome.failed(raised_through_us()).error)
    assert "causes.py" not in stored
    assert "in weigh" in stored


def test_a_stored_error_names_where_causes_and_members_were_raised() -> None:
    chained, around_group = RuntimeError("outer"), RuntimeError("outer")
    group = BaseExceptionGroup("one", [raised_through_us()])
    chained.__cause__, around_group.__cause__ = raised_through_us(), group
    for error in (chained, group, around_group):
        assert "in weigh\n      raise KeyError(message)" in str(Outcome.failed(error).error)


@pytest.mark.parametrize("letter", ["x", "語"])
def test_long_messages_do_not_push_the_line_that_raised_out_of_a_stored_error(letter: str) -> None:
    with pytest.raises(KeyError) as caught:
        weigh(letter * 3000)
    error: BaseException = caught.value
    for _ in range(3):
        error.__cause__ = cause = ValueError(letter * 3000)
        error = cause
    stored = str(Outcome.failed(caught.value).error)
    assert len(stored.encode()) <= MAX_ERROR_BYTES
    assert stored.startswith(f"KeyError: '{letter}")
    assert stored.endswith("raise KeyError(message)")


def test_an_entry_with_only_the_start_of_its_error_is_completed_or_marked() -> None:
    whole = HEAD + OURS * 30 + APP
    entries = [{"error": whole[:2000]}, {"error": whole[:2000]}, {"event": "retried"}]
    first, last, command = with_full_errors(entries, whole)
    assert first["error"].endswith("[... the rest was not stored ...]")
    assert (last["error"], command) == (whole, {"event": "retried"})


def test_an_answer_for_an_assistant_has_folded_errors_and_the_exact_payload() -> None:
    text = HEAD + OURS + APP
    answer = json.loads(to_limited_json({"errors": [{"error": text}], "payload": {"error": text}}, 10_000))
    assert answer == {"errors": [{"error": shorten_traceback(text)}], "payload": {"error": text}}


def test_a_long_traceback_in_a_log_line_keeps_its_end() -> None:
    assert log._clean("traceback", HEAD + LIBRARY * 200 + APP).endswith(APP)


def raised_from(error: BaseException, cause: BaseException) -> BaseException:
    with pytest.raises(type(error)):
        raise error from cause
    return error


def test_a_long_chain_keeps_its_root_cause_also_in_a_group() -> None:
    error = raised_through_us()
    for level in range(5):
        error = raised_from(ValueError(level), error)
    for outer, mark in ((error, "2 more causes"), (BaseExceptionGroup("one", [error]), "4 more causes")):
        _, _, root = str(Outcome.failed(outer).error).partition(f"[... {mark} ...]\n")
        assert root.lstrip().startswith("caused by KeyError: 'anvil'")
        assert "in weigh" in root


@pytest.mark.parametrize("decision", [Cancel("x"), Retry(5), Unavailable("bank"), InDoubt("x")])
def test_an_exception_that_decides_the_outcome_is_one_line_that_programs_can_compare(decision: Exception) -> None:
    plain = Outcome.from_exception(decision).error
    assert Outcome.from_exception(raised_from(decision, raised_through_us())).error == plain


def test_notes_are_stored_without_passwords() -> None:
    error = raised_from(ValueError("outer"), cause := KeyError())
    error.add_note("order 17")
    cause.add_note("at postgresql://ann:hunter22@db/shop")
    stored = str(Outcome.failed(error).error)
    assert stored.startswith("ValueError: outer\n    note: order 17\n")
    assert ("note: at postgresql://ann" in stored, "hunter22" in stored) == (True, False)


def test_the_errors_of_child_jobs_are_cut_with_a_mark() -> None:
    short, long = gather._failed_children([Mock(status="dead", error=text) for text in (HEAD, HEAD + APP * 100_000)])
    assert short.error == HEAD
    assert str(long.error).startswith(HEAD)
    assert str(long.error).endswith("[... cut]")
