"""The parent process. It listens for notifications, renews leases, monitors the workers, recovers the jobs of dead
workers, and maintains the tables. It runs no user code.
"""
