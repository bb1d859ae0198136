"""The signatures that are parsed from the files of functions, from which calls are written."""

import subprocess
import sys

from supervisor.core.db import signatures
from supervisor.core.db.statements import raw_signatures_by_function, render, statement

_INSTALLED = """
select proname::text, coalesce(proargnames, '{}'), proargtypes::regtype[]::text[]
  from pg_proc where pronamespace = 'supervisor'::regnamespace
"""


def test_parsed_signatures_match_the_installed_functions(db):
    conn = db.connect()
    installed = {(name, tuple(names), tuple(types)) for name, names, types in conn.execute(_INSTALLED)}
    for function, heads in raw_signatures_by_function().items():
        for head in heads:
            parsed = signatures.parse(function, render(head, "supervisor").replace('"supervisor"', "supervisor"))
            [(types,)] = conn.execute("select %s::text[]::regtype[]::text[]", [list(parsed.parameters.values())])
            assert (function, (*parsed.parameters, *parsed.columns), tuple(types)) in installed


def test_a_call_uses_the_current_form_and_takes_intervals_in_seconds():
    assert statement("cancel_job", "s") == (
        b'select id, what from "s".cancel_job(%(ids)s::bigint[], make_interval(secs => %(kill_after_s)s::float8))'
    )


def test_the_first_statement_reads_the_files_for_all_later_ones():
    """Later, a deploy may have replaced the files, or the process may have no file descriptor left."""
    code = (
        "import resource; from supervisor.core.db.statements import statement; statement('version', 'supervisor');"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0)); print(statement('signal', 'supervisor').decode())"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60)
    assert '"supervisor".signal(' in done.stdout, done.stderr
