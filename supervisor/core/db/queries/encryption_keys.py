"""Key rotation: counts the stored values by encryption key, and re-encrypts them with the current key.

    a range of pages --> the rows that need an old key --> a batch: read, encrypt here, replace if unchanged

Always true: no key or plaintext reaches the database. Each batch is one statement that skips locked rows, so
supervisors keep running, and an interruption leaves every value readable. A pass may miss a row that moves or is
locked, so only `usage` tells what is left.

Elsewhere: the stores (db/schema/constants.py); the format (runtime/encryption.py); the commands (cli/keys.py).
"""

from collections.abc import Collection, Iterator
from itertools import groupby
from string import Template
from typing import Final, NamedTuple

from psycopg import Connection

from supervisor.core.db.fetch import FetchedRow, rows_sync
from supervisor.core.db.schema.constants import ENCRYPTED, ENCRYPTED_NOTES, EncryptedColumn
from supervisor.core.db.statements import statement
from supervisor.errors import CannotDecrypt
lazy from supervisor.core.runtime.encryption import Keyring

_PAGES_PER_SCAN: Final = 128
_BATCH_ROWS: Final = 200
_BATCH_BYTES: Final = 8 * 2**20


class Usage(NamedTuple):
    """How many rows of a store need a key. `key_id` is None for values that are not encrypted."""

    key_id: str | None
    store: str
    rows: int


def usage(conn: Connection, schema: str) -> list[Usage]:
    """Count all stores at one instant. This reads every value, so it has no time limit."""
    with conn.transaction():
        rows_sync(conn, schema, "no_time_limit")
        return [Usage(*row) for row in rows_sync(conn, schema, "key_usage")]


def keys_by_supervisor(conn: Connection, schema: str) -> list[tuple[str, list[str] | None]]:
    """The name of each running supervisor, and its key ids (None if its release does not report them)."""
    return [(name, keys) for name, keys in rows_sync(conn, schema, "keys_of_services")]


def reencrypt_store(conn: Connection, schema: str, store: str, keyring: Keyring, old_keys: Collection[str]) -> int:
    """Re-encrypt the values in *store* that use the keys *old_keys*, in one pass. Return how many rows changed."""
    notes = [ENCRYPTED_NOTES[store]] if store in ENCRYPTED_NOTES else []
    # Only values are counted, so their notes go first, and once more for the rows that were locked or have moved.
    columns = (*notes, ENCRYPTED[store], *notes)
    return [_reencrypt_column(conn, schema, column, keyring, old_keys) for column in columns][len(notes)]


def _reencrypt_column(
    conn: Connection, schema: str, column: EncryptedColumn, keyring: Keyring, old_keys: Collection[str]
) -> int:
    def send(name: str, **parameters: object) -> list[FetchedRow]:
        text = Template(statement(name, schema).decode()).substitute(column._asdict()).encode()
        return conn.execute(text, parameters or None, prepare=False).fetchall()

    [(pages,)] = send("store_pages")
    changed = 0
    for page in range(0, pages, _PAGES_PER_SCAN):
        candidates = send(
            "rows_with_keys", low=f"({page},0)", high=f"({page + _PAGES_PER_SCAN},0)", keys=list(old_keys)
        )
        for relation, tids in _batches(candidates):
            values = list(_reencrypt_values(send("values_at", relation=relation, places=tids), keyring))
            if values:
                changed_tids, old_texts, new_texts = map(list, zip(*values, strict=True))
                changed += len(
                    send("replace_values", relation=relation, places=changed_tids, olds=old_texts, news=new_texts)
                )
    return changed


def _batches(candidates: list[FetchedRow]) -> Iterator[tuple[int, list[str]]]:
    """Group the ctids in *candidates* into batches that belong to one table or partition and fit in memory."""
    for relation, rows in groupby(candidates, lambda row: row[0]):
        tids: list[str] = []
        total = 0
        for _, tid, size in rows:
            if tids and (len(tids) == _BATCH_ROWS or total + size > _BATCH_BYTES):
                yield relation, tids
                tids, total = [], 0
            tids.append(tid)
            total += size
        yield relation, tids


def _reencrypt_values(values: list[FetchedRow], keyring: Keyring) -> Iterator[tuple[str, str, str]]:
    """Yield the ctid, the old text and the new text of each value that changes."""
    for tid, old in values:
        try:
            new = keyring.reencrypt(old)
        except CannotDecrypt:
            continue  # it stays as it is, and the next count shows it
        if new != old:
            yield tid, old, new
