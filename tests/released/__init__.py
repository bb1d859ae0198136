"""The tests of the last two releases, run against this code: `make released`.

    the release's commit --> the test functions that call no internal code (selection.py, usage.py)
                         --> its tests, handlers and manual, with this package in place of its own (tree.py)
                         --> pytest, on databases that the release has created and this code has migrated (plugin.py)
                         --> build/released/RELEASE/ (results.py)

Each case runs once. A test that both releases have in the same form runs only in the suite of the later one.

exceptions.py lists the tests that must fail, each with its reason. names.py finds internal names that have moved.
older.py lists the tests of this tree that guard all earlier releases. `make released` runs those first.
"""
