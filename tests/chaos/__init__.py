"""Chaos: a real service under load while everything around it fails, and an independent checker.

    python -m tests.chaos --seconds 60 --seed 7          (make chaos)

    load.py      enqueues, in transactions that commit late or roll back
    keys.py      a fifth of the jobs has keys or parents: order, limits, rates; whether they were kept
    handlers.py  jobs that write what they did into a table without a unique index
    imported.py  handlers that open a pool and a thread when they are imported
    world.py     the server, a proxy per supervisor, the supervisors
    disk.py      a file system for the database that can be filled
    faults.py    what is done to them: processes, whole machines, stops, the database, the network
    calm.py      after the last fault: waits as long as jobs keep ending; what those wait for that do not
    checker.py   compares jobs, effects, attempts, crashes and leases afterwards: the verdict
    report.py    what was done, how much was checked, the worst delays
    evidence.py  the logs and the dump that a run leaves in build/chaos if it is not clean

neighbours.py is a separate scenario, in which the faults are jobs that hang, crash and leak.

The seed decides which fault comes when and how hard. What the machine makes of it differs from run to
run; a run that fails prints its seed, its faults and the rows in question.
"""
