"""The fixture `subject`: a function that is deployed as a handler or as a task, in this process and in a project."""

import sys
from types import ModuleType

import pytest
from django.db import transaction

from supervisor.core.model.handler import _registry
from supervisor.core.model.hooks import hooks
from supervisor.django.declaration import declare
from supervisor.testing import drain
from tests.django.promises.table import DIFFERENCES, WAYS
from tests.support.django_projects import Project

MODULE = "promised"
KIND = f"{MODULE}.mail"
_IMPORTS = """
import asyncio, functools, os, threading, time
from supervisor import *
from supervisor.django import task
seen = []
"""


class Subject:
    def __init__(self, way, conn, db, folder):
        self.way, self.conn, self.db = way, conn, db
        self.is_task, self.is_async = way != "handler", way == "async_task"
        self.project = Project(folder, db)
        self.project.write("shop/tasks.py", f"import {MODULE}")

    def differs(self, difference):
        assert difference in DIFFERENCES
        return self.is_task

    def deploy(
        self,
        options="",
        parameters="user: int, lang: str = 'en'",
        body="return user",
        *,
        name="mail",
        above="",
        decorator="",
    ):
        """Replace the code. The *body* has a `job`, and its `await` is dropped in a synchronous function."""
        if self.is_task:
            head, first, job = f"@task(takes_context=True, {options})", "context", "context.job"
        else:
            head, first, job = (
                f"@handler('{MODULE}.{name}', **dict(max_attempts=1, result_for=60) | dict({options}))",
                "job: Job",
                "job",
            )
        if not self.is_async:
            body = body.replace("await asyncio.", "time.").replace("await ", "")
        definition = f"{'async ' * self.is_async}def {name}({first}, {parameters}):\n    job = {job}\n    {body}\n"
        source = "\n".join([_IMPORTS, above, head, decorator, definition])
        self.project.write(f"{MODULE}.py", source)
        self.undeploy()
        self.module = sys.modules[MODULE] = ModuleType(MODULE)
        exec(compile(source, self.project._place / f"{MODULE}.py", "exec"), vars(self.module))
        self.function = getattr(self.module, name)
        self.handler = declare(self.function) if self.is_task else self.function

    def undeploy(self):
        sys.modules.pop(MODULE, None)
        for kind in [kind for kind, handler in _registry.items() if handler.module == MODULE]:
            del _registry[kind]
        hooks().life[:] = [hook for hook in hooks().life if not hook.name.startswith(MODULE)]

    def enqueue(self, *args, using=None, **kwargs):
        """Return what the function's own `enqueue` returns."""
        if self.is_task:
            return (self.function.using(**using) if using else self.function).enqueue(*args, **kwargs)
        return self.function.at(**using or {}).enqueue(self.conn, *args, **kwargs)

    def drain(self, **options):
        with transaction.atomic():
            return drain(self.conn, **options)

    def statuses(self, **options):
        """Run the due jobs, and return the status after each run."""
        return [ran.status for ran in self.drain(**options)]

    def results(self):
        """Run the due jobs, and return the stored results of all jobs."""
        self.drain(ahead=60)
        return [value for (value,) in self.db.rows("select value::jsonb from supervisor.result order by job_id")]

    def command(self, *words, code=0):
        return self.project.manage("supervisor", *map(str, words), code=code)


@pytest.fixture(params=[pytest.param(way, marks=pytest.mark.slow if way == "async_task" else ()) for way in WAYS])
def subject(request, django_conn, db, tmp_path):
    made = Subject(request.param, django_conn, db, tmp_path)
    yield made
    made.undeploy()


def ways(*names):
    return pytest.mark.parametrize("subject", names, indirect=True)


only_tasks = ways("task", "async_task")
in_processes = ways("task", *(pytest.param(way, marks=pytest.mark.slow) for way in ("handler", "async_task")))
"""For slow rows, of which CI runs one cell."""
