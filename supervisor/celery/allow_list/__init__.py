"""Classifies every setting, option and signal of Celery as supported, different or unsupported.

    entry.py      one row of a table
    settings.py   the settings of an application, and the options of its transport and result backend
    tasks.py      the options of a task and of a call, and the signals
    queues.py     the options and arguments of a queue

The texts appear both in the findings of `supervisor check` (celery/check.py) and in docs/reference/celery-settings.md
(manual/reference/celery.py). tests/celery/test_allow_list.py fails if the installed Celery has a name that is missing.
"""
