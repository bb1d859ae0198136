"""Communication between the parent and its child processes: messages, shared memory and a lock file.

    messages.py            the messages between parent and worker
    channel.py             sends them over a socket pair; neither side ever waits for the other
    outgoing.py            the messages that wait to be sent
    scoreboard.py          a worker's current activity, which the parent can read even after the worker's death
    scoreboard_layout.py   its memory layout
    handover.py            what the parent passes to a dashboard, relay or consumer that it starts
    lifeline.py            a lock file that shows when a supervisor and all of its workers are gone

Elsewhere: who sends which message when (parent, worker).
"""
