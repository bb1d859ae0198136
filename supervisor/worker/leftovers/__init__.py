"""What a job could leave behind in its worker, or share with other jobs and workers by accident.

    programs.py         programs and forks end with the run that is stopped, or with their worker
    forks.py            a fork of a worker has none of its signal handlers, sockets and shared memory
    directory.py        a job that changes the working directory is named, and the directory is changed back
    context.py          each job has its own decimal context
    seeds.py            each worker has its own random numbers
    exit_functions.py   a clean stop calls the functions of `atexit` and flushes the handlers of `logging`
    green_threads.py    gevent's patch of threads is refused

Always true: a job that does none of this pays for none of it. The functions of the standard library that are wrapped
here work as before in every process but a worker.
"""
