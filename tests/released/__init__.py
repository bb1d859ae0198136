"""The tests of earlier releases, run against this code: `make released`.

    the release's commit --> its tests, handlers and manual, with this package in place of its own (tree.py)
                         --> the test files that import only what users may import --> pytest

exceptions.py lists the tests that may fail, each with its reason.
"""
