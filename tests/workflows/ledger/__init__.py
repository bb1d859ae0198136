"""Random sagas under random operator commands, deploys and rollbacks, with a ledger of their effects.

A command may reverse, repeat or bring forward an effect only if its preview named that step or its child jobs.
A dead child job runs again only if a retry has selected or named it.

python -m tests.workflows.ledger --programs 2000 --seed 1        `make ledger`
python -m tests.workflows.ledger --seed 1 --first 17 --programs 1    one program, with its history if it fails
python -m tests.workflows.ledger --programs 100 --release 0.6.0  against a release
python -m tests.workflows.ledger --programs 1000 --moved         steps against child jobs
python -m tests.workflows.ledger --programs 1000 --nested        the same, when child jobs and compensations fail
python -m tests.workflows.ledger --programs 300 --keys           no two jobs share a key

programs.py    a family of workflows from a seed
shop.py        the handlers that run a program, and what their steps do
books.py       the ledger, which compares effects with previews
incident.py    one program's commands, deploys and repairs
moved.py       the same program with steps moved into child jobs
nested.py      resources with fixed names, created by steps or by nested child jobs
keys.py        equal jobs that restart and fail repeatedly

Jobs run through `drain`, so only the commands of nested.py meet a running job.
"""
