"""Forwards RQ jobs to pg-supervisor. Deploy it under the name rq_before.py, because RQ jobs store the module name."""

from rq import get_current_job

from hand_over import hand_over


def welcome(*args, **kwargs):
    hand_over(get_current_job().id, *args, **kwargs)
