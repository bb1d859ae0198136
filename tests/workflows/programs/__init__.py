"""Random handlers, each run once in memory and once durably: effects and result must be equal.

python -m tests.workflows --programs 20000 --seed 1               without a service
python -m tests.workflows --programs 5000 --seed 1 --first 15000  the last quarter of these
python -m tests.workflows --programs 1000 --seed 1 --service      on a service whose workers are killed
python -m tests.workflows --programs 3000 --seed 1 --sagas        only workflows with compensations
python -m tests.workflows --programs 200 --seed 1 --previous      against the published release

tree.py        what a program is made of, and which programs have a defined outcome
generate.py    a program from a seed
vary.py        its ways: as a workflow, with items, undone, edited, beside a neighbour
source.py      a program as Python source
shrink.py      the smallest program that is still wrong
world.py       what programs call: a provider that writes everything into a ledger
handlers.py    the handlers that run a program as a job
compensations.py   the compensations of a workflow, and their check
start.py       the start of each run; the two editions and neighbour.py serve it
in_memory.py   the oracle: the same source with a stand-in for `job`
patient.py     the oracle's races, which end as they did for the job
judge.py       compares a job with the oracle: right, refused or wrong
drained.py     runs a program through supervisor.testing, cut at chosen points
served.py      runs programs on a service
figures.py     the sum of many verdicts
"""
