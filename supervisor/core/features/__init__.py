"""The features that are built on the queue, one folder each. A job that does not use a feature does not pay for it.

The core can be read without these folders, but it does know that they exist: core/model/ declares their options, the
executor has an `if` for some, and the core's SQL has a seam wherever they act.

Start with the `__init__.py` of a folder. The other files have the same names in every feature that needs them:

    sql/*.sql         its SQL functions, which are installed in the database
    sql/inline.sql    blocks of SQL that are pasted into core functions, by way of db/schema/functions/seams.sql
    sql/rights.toml   which roles may call its functions
    queries.py        a typed function for each statement that Python sends          on the layer of core/db/
    queries.sql       those statements that are more than a call of one SQL function
    api.py            its public functions                                           on the layer of core/control/
    worker.py         what it does in a worker                                       see worker/services/features.py
    parent.py         what it does in the parent                                     see service/parent/features.py

Any other module is a helper for these, and imports nothing above db/ and wire/. Commands and pages are in cli/ and
dashboard/. The larger features have their own packages: workflows/ (workflows), outbox/ and celery/.

Always true:

* An `__init__.py` imports nothing, so a producer that uses a feature loads none of its code for workers.
* A `worker.py` imports the worker's modules only as types. So any module of the worker may import
service/worker/services/features.py.
* pyproject.toml has these layers as import contracts.
"""
