"""The SQL that installs the functions over those of any other release or build. `migrate` and its script both run it.

`create or replace` cannot change a function's result type, rename a parameter or remove a default. In that case the old
function is renamed and the file runs again. The last file, 999_replaced.sql, drops the old function, after the views
that called it have been replaced.

Always true: a function that can be replaced in place is never dropped, because running supervisors are calling it.
"""

from collections.abc import Iterator
from typing import Final

from supervisor.core.db import statements

# Only the hint names the function. Its sentence is in the server's language, but the command in it is not translated.
_FILE: Final = """
    -- functions {name}
    loop
        declare
            hint text;
            old regprocedure;
        begin
            execute $sql$
{text}
$sql$;
            exit;
        exception when invalid_function_definition then
            get stacked diagnostics hint = pg_exception_hint;
            old := substring(hint from 'DROP FUNCTION (.+[)])');
            if old is null then
                raise;
            end if;
            execute (select concat('alter function ', old, ' rename to ', quote_ident(proname || ' replaced'))
                       from pg_catalog.pg_proc where oid = old);
        end;
    end loop;
"""


def files() -> Iterator[str]:
    """PL/pgSQL for each file of functions, in order. It still has its placeholders."""
    for name, text in statements.scripts("schema/functions"):
        yield _FILE.format(name=name, text=text.strip())
