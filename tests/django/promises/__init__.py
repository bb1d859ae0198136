"""What the manual promises about declaring, deploying, testing and repairing a job, for handlers and Django tasks.

Each test is a row, and runs for each way in table.py. That file also lists the cells that differ by design.
"""
