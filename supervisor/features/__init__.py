"""The optional features of the queue, one folder each. The core can be read without them.

Start with the `__init__.py` of a folder. The other files have the same names in every feature, if it needs them:

    sql/                      its SQL functions                         the core calls them from seams.sql
    queries.py, queries.sql   the statements that Python sends          on the layer of db/
    api.py                    its public functions                      on the layer of client/ and control/
    worker.py                 what it does in a worker                  connected in worker/features.py
    parent.py                 what it does in the parent                connected in parent/features.py

Any other module is a helper for these, and imports nothing above db/ and wire/. Commands and pages stay in cli/ and
dashboard/. The larger features have their own packages: durable/ (workflows), outbox/ and celery/.

Always true:

* An `__init__.py` imports nothing, so a producer that uses a feature loads none of its code for workers.
* A `worker.py` imports the worker's modules only as types. So any module of the worker may import worker/features.py.
* pyproject.toml has these layers as import contracts.
"""
