"""Stack traces of running jobs: for `supervisor jobs stack`, and for the error of a job that times out or is killed.

    1. `job_stack` stores a request, and polls for the answer.                   api.py, sql/
    2. The job's supervisor is notified of the request.                          parent.py
    3. The parent asks the job's worker over a socket.                           worker_socket.py
    4. A thread of the worker answers, even if the event loop is blocked.        worker.py
    5. It collects the stacks of the job's handler, tasks and threads.           collect.py
    6. The parent stores the answer.                                             parent.py

model.py defines a stack, and decides which frames are shown.

Always true: reading a stack does not disturb the job, and no decision about a job depends on a stack.

Elsewhere: the code that inspects Python's frames (patches/stacks.py); the command (cli/stack.py).
"""
