"""The application's side of the cells, run by one release. It prints a JSON document with an entry for each cell.

python -m tests.forms.client enqueue    declares and enqueues the cells of FORMS_CELLS
python -m tests.forms.client read       reads the results of the ids that it gets on standard input
"""

import importlib
import json
import os
import sys

import psycopg

from supervisor import result_of
from tests.forms.notes import describe

_MISTAKES = (SyntaxError, NameError, ImportError)
"""These are mistakes in the table. They would happen on both releases, and the cell would compare nothing."""


def enqueue(conn, module):
    stage = "declaration"
    try:
        cell = importlib.import_module(module)
        stage = "enqueue"
        return {"id": cell.start(conn).id}
    except _MISTAKES:
        raise
    except Exception as error:
        return {"refused": f"{stage}: {type(error).__name__}"}


def read(conn, module, job_id):
    outcome = getattr(
        importlib.import_module(module), "outcome", lambda conn, job_id: result_of(conn, job_id, timeout=0)
    )
    try:
        return describe(outcome(conn, job_id))
    except _MISTAKES:
        raise
    except Exception as error:
        return f"raises {type(error).__name__}"


def main(action):
    with psycopg.connect(os.environ["FORMS_DATABASE_URL"], autocommit=True) as conn:
        if action == "enqueue":
            return {module: enqueue(conn, module) for module in os.environ["FORMS_CELLS"].split(",")}
        return {module: read(conn, module, job_id) for module, job_id in json.load(sys.stdin).items()}


if __name__ == "__main__":
    json.dump(main(sys.argv[1]), sys.stdout)
