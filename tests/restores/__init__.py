"""The ledger of restores: backups at random points of a run, each restored by the manual.

The provider honours idempotency keys, and keeps its records when the database goes back. Each backup is restored twice:

    the operator only looks     every effect that is repeated must come from a job or a scheduled run that was listed,
                                and none from a scheduled run, child job, compensation or failure handler
    the operator also acts      no effect is repeated, no order is both shipped and refunded, no sound saga is
                                cancelled, and the runs that were really missed fire

python -m tests.restores --backups 200 --seed 1               `make restores`
python -m tests.restores --seed 1 --first 3 --backups 10      the backups of one run
python -m tests.restores --procedure 0.9.0                    the procedure of that release, which fails
python -m tests.restores --underived-keys                     the keys of release 0.10, which fail

shop.py        the handlers, the schedules and the provider
world.py       a run, and what a supervisor does in it
backups.py     taking and restoring a backup
procedures.py  the operator, who types the manual's commands
books.py       what must hold after a restore

To be quick, jobs run through `drain`, schedules fire by a clock that the run sets, and a backup copies the rows and
sequences. failure_handlers/test_skipping.py restores a real dump under real supervisors.
"""
