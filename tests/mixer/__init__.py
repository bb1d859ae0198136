"""The mixer: random jobs with random combinations of all options, random commands of operators, kills and deploys.

    python -m tests.mixer --seconds 1800 --seed 7          (make mixer; make chaos runs it too)

    handlers.py   handlers with and without declared options; each job is told what to do
    producer.py   chooses options, and adds the jobs in every way; remembers what it has asked for
    commands.py   what operators do meanwhile, and at the end
    ledger.py     a trigger that notes each claim and its end
    checker.py    compares what was asked for with the ledger: order, limits, keys, times
    leftovers.py  what each table may hold when all jobs have ended
    run.py        the services, their kills and deploys, and the report

A new option joins in producer.py or handlers.py, and a new table in leftovers.py. Tests fail until they have.
The seed decides which jobs and commands come. What the services make of them differs from run to run.

Elsewhere: faults of machines, the network and the database (tests/chaos).
"""
