"""Data directories for the embedded server that hold a cluster already, because initdb takes half a second.

With TEST_FULL=1 they are empty, and the server makes its cluster.
"""

import subprocess
import tempfile
from pathlib import Path

from supervisor.core.db.embedded.server import EmbeddedPostgres
from tests.support import once
from tests.support.servers import place
from tests.support.sizes import FULL


def used_before(data_dir: Path) -> Path:
    """Make *data_dir* a copy of one on which an embedded server has started and stopped. Return it."""
    if not FULL:
        subprocess.run(["cp", "-a", once.made("embedded", _start_and_stop) / "pg", data_dir], check=True)
    return data_dir


def _start_and_stop(keep_in: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="pgsv-", dir=place()) as made:
        Path(made).chmod(0o711)
        with EmbeddedPostgres() as embedded:
            embedded.start(Path(made) / "pg")
        subprocess.run(["cp", "-a", Path(made) / "pg", keep_in], check=True)
