"""The programs of `bench ordinary`, one for each queue. jobs.py has the work itself, which is the same for all.

    produce      creates the queue's tables, and prints a line. Then it enqueues each line of its input, a JSON list of
                 jobs, and answers with a line
    work SLOTS   runs up to so many jobs at once on each of the machine's cores, until it is killed

The variable BENCH_BROKER has the URL of the queue's server. A job is `[kind, number, milliseconds]`.
"""
