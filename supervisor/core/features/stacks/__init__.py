"""Stack traces of running jobs: for `supervisor jobs stack`, and for the error of a job that times out or is killed.

    1. `job_stack` stores a request, and polls for the answer.                   api.py, sql/
    2. The job's supervisor is notified of the request.                          parent.py
    3. The parent asks the job's worker over a socket.                           worker_socket.py
    4. A thread of the worker answers, even if the event loop is blocked.        worker.py
    5. It collects the stacks of the job's handler, tasks and threads.           collect.py
    6. The parent stores the answer.                                             parent.py

model.py defines a stack, and decides which frames are shown.

Always true: reading a stack does not disturb the job, and no decision about a job depends on a stack.

Elsewhere:

* Showing a stack: the command (cli/stack.py), which is also an MCP tool, and the dashboard (dashboard/pages/job.py).
* Inspecting Python's frames: core/patches/stacks.py. The workflow engine and `supervisor try` use that module too.
* Telling the runs of a worker apart in a dump: the executor calls each handler through a numbered function, and writes
  the number to the scoreboard (service/wire/scoreboard.py).
* Creating the `stack_socket` of each worker: service/parent/workers/processes/spawning.py.
"""
