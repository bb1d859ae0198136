"""Keeps pickles of public classes loadable that earlier releases defined in other modules.

A pickle names the module of its class, such as `supervisor.db.queries.schedules`. The packages `control`, `db.queries`
and `model` have this folder on their `__path__`, so that the old module names still lead to the classes.
"""
