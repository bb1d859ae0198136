"""Looking at the threads of a handler never freezes the process."""

import subprocess
import sys

# Each look meets garbage whose finalizer lets a thread begin, and frames that have no object yet.
LOOKS = """
import gc, sys, threading, time
from supervisor.durable.branches.tree import Tree
from supervisor.durable.inferred.branch_states import BranchStates

class Garbage:
    def __init__(self):
        self.me = self
    def __del__(self):
        if not sys.is_finalizing():  # at exit, Python 3.11 would wait for ever for the thread to start
            threading.Thread(target=int).start()

def busy():
    while True:
        (lambda: time.sleep(0.0001))()

for _ in range(8):
    threading.Thread(target=busy, daemon=True).start()
for threshold in list(range(1, 12)) * 5:
    states = BranchStates(Tree("", 1))
    time.sleep(0.002)
    gc.collect(0)
    gc.set_threshold(threshold)
    Garbage()
    assert len(states._frames) > 8
    gc.set_threshold(700)
    assert gc.isenabled()
"""


def test_a_collection_of_garbage_does_not_come_in_between():
    subprocess.run([sys.executable, "-c", LOOKS], check=True, timeout=60)
