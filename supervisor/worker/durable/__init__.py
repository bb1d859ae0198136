"""Jobs of many steps. The law, which docs/durable.md states for users:

    A handler has the effects and the result that the same function would have if it ran once, in memory, and its waits
    were plain awaits. Where a later run cannot be sure of that, the job stops as dead, with the step and the cause
    named, before any effect.

Each run calls the handler from its first line. It first sees again what earlier runs have seen, in the same order.
Only then does anything new begin.

    root.py, ending.py             the start of a handler, and the end of its run
    steps.py                       what a handler calls; function.py, transaction.py: the two steps with effects
    block_limit.py                 the timeout of a transaction
    call.py, origin.py, items.py   one such call, and what identifies it in all runs
    code_digest.py                 whether the handler's code has changed since a step was stored
    series.py                      the calls that a library makes for a branch, such as those of an agent
    branches.py, watch.py          the tasks, threads and timers of a handler, and how they are noticed
    locks.py, time_limits.py       where a branch of a later run waits, so that it passes as it did before
    early.py, earlier.py, foresight.py   what happens before the handler has asked for a step
    rest.py, patience.py           whether a branch can go on by itself, and for how long that is waited for
    journal.py, numbered.py        which stored step belongs to which call, and whose turn it is
    conductor.py                   what happens next in a run; pending.py, waits.py, notes.py: what it keeps track of
    onward.py, stuck.py, unwinding.py   a run that has caught up, one that does not, and one that is halted
    unawaited.py, skipped_block.py, block_exits.py   mistakes in a handler that would otherwise go unnoticed
    streams.py                     what steps write for clients that read along
    store.py                       the database
    undoing.py                     a step that takes back one of another job
    children.py, children_store.py   gathered jobs
    forms.py, losses.py, stored_errors.py   values and errors as JSON
"""
