"""The tests of the last two releases that this tree has changed or removed, run against this code: `make released`.

    the release's commit --> the test functions that call no internal code (selection.py, usage.py)
                         --> those that no later suite has (fingerprints.py), and the examples of the last manual
                         --> its tests, handlers and manual, with this package in place of its own (tree.py)
                         --> pytest, on databases that the release has created and this code has migrated (plugin.py)
                         --> build/released/RELEASE/ (results.py)

An unchanged test need not run here, because today's suite runs it on an upgraded database (tests/conftest.py).

exceptions.py lists the tests that must fail, each with its reason. names.py finds internal names that have moved.
"""
