"""The contract: each guarantee is one test, which runs for every way of running a job.

table.py has the ways, the cells that differ by design, and the cells that CI runs. `make contract` runs all cells.
"""
