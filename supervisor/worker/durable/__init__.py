"""Jobs of many steps. The law, which docs/durable.md states for users:

    A handler has the effects and the result that the same function would have if it ran once, in memory, and its waits
    were plain awaits. Where a later run cannot be sure of that, the job stops as dead, with the step and the cause
    named, before any effect.

Each run calls the handler from its first line. It first sees again what earlier runs have seen, in the same order.
Only then does anything new begin.

    steps.py, transaction.py   what a handler calls
    call.py                    one such call
    origin.py                  what identifies a call in all runs
    branches.py, watch.py      the tasks, threads and timers of a handler, and how they are noticed
    rest.py                    whether a branch can go on by itself
    journal.py                 which stored step belongs to which call, and whose turn it is
    conductor.py, waits.py     what happens next in a run, and when the job leaves its worker
    ending.py                  the end of a run: nothing of it goes on, and what the next attempt tries again
    store.py                   the database; stored_errors.py: errors as JSON; children.py: gathered jobs
"""
