"""`make verify`: every check and test that this machine can run, with a record of what has passed.

parts.py     what runs, and the long runs that do not
runner.py    runs the last failures, and then each part that has not passed
plugin.py    selects a part's tests inside pytest, and records each result
record.py    the results for one state of the source, in build/verify
changes.py   the rule for which earlier results count after a small change
areas.py     the parts of the product that can change alone, and their tests
users.py     finds what uses an area
"""
