"""`supervisor check`: what a release would do with the jobs and schedules that a database holds.

caller.py     starts a process for each share of the jobs, and adds up what they find
process.py    such a process: it reads its jobs, and can change nothing
replay.py     runs the handler of one job through its stored steps, and stops it before anything new
former_names.py   reads in the source of a handler whether a former name is still in use
findings.py   what can be found, and the remedies
"""
