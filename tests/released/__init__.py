"""The tests of earlier releases, run against this code: `make released`.

    the release's commit --> the test functions that call no internal code (selection.py, usage.py)
                         --> its tests, handlers and manual, with this package in place of its own (tree.py)
                         --> pytest, on upgraded databases and on new ones (plugin.py)
                         --> build/released/RELEASE/ (results.py)

exceptions.py lists the tests that must fail, each with its reason. names.py finds internal names that have moved.
"""
