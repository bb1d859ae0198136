"""Declares handlers and failure handlers, each under a new kind."""

from itertools import count

from supervisor import Ended, Job, handler

_kinds = count()


def declared(function, **options):
    return handler(f"follows.{next(_kinds)}", **options)(function)


def undoing(stage, name):
    async def undo(job: Job, ended: Ended):
        for step in ended.steps:
            if step.name == name:
                await job.undo(step, stage.do, "undo")

    return declared(undo)
