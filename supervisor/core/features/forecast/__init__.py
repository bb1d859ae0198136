"""Estimates when a job will start and finish, and how many workers a queue needs.

    api.py        the public function `forecast`
    queries.py    reads the jobs ahead of a job, and the runs of the last minutes
    estimate.py   computes a forecast from these
    parent.py     the gauge `workers_wanted`, for autoscalers

Always true: this feature only reads. Neither enqueues nor claims do anything for it.

Elsewhere: the type `Forecast` (core/model/forecast.py).
"""
