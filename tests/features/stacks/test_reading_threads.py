"""A look at the stack of another thread starts no garbage collection: on Python 3.11 that can read freed memory."""

import gc
import sys
import threading

from supervisor.core.patches import stacks


def test_no_finalizer_runs_while_a_stack_is_read():
    deep, leave, collected_in = threading.Event(), threading.Event(), []

    def descend(depth):
        return descend(depth - 1) if depth else deep.set() or leave.wait()

    def note(phase, _):
        collected_in.append(sys._getframe(1).f_code.co_name)

    (thread := threading.Thread(target=descend, args=[50])).start()
    deep.wait()
    before = gc.get_threshold()
    gc.callbacks.append(note)
    gc.set_threshold(1)
    try:
        stack = stacks.stack_of(stacks.current_frames()[thread.ident])
        depths = [stacks.variables_of(frame)["depth"] for frame, _ in stack if frame.f_code is descend.__code__]
    finally:
        gc.set_threshold(*before)
        gc.callbacks.remove(note)
        leave.set()
        thread.join()
    assert depths == list(range(50, -1, -1))
    assert collected_in
    assert not [name for name in collected_in if name.startswith("walk_stack")]


def test_a_read_of_variables_releases_no_old_value_before_it_is_over():
    """A finalizer in the middle of the read could let the thread return, and the read would go on in freed memory."""
    meeting, seen = threading.Barrier(2, timeout=30), []

    class Finalized:
        def __del__(self):
            seen.append("read is over" if gc.isenabled() else "during the read")

    def rebind():
        value = Finalized()
        meeting.wait()
        meeting.wait()
        value = 7
        meeting.wait()
        meeting.wait()
        return value

    (thread := threading.Thread(target=rebind)).start()
    meeting.wait()
    stack = stacks.stack_of(stacks.current_frames()[thread.ident])
    [frame] = [one for one, _ in stack if one.f_code is rebind.__code__]
    assert set(stacks.variables_of(frame)) == {"value", "meeting", "Finalized"}
    meeting.wait()
    meeting.wait()
    assert stacks.variables_of(frame)["value"] == 7
    meeting.wait()
    thread.join()
    assert seen == ["read is over"]
