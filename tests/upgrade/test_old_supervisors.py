"""A migration is refused while a supervisor is alive that is older than the last release, and only then."""

import psycopg
import pytest

from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.old_supervisors import OLDEST_RELEASE
from supervisor.core.db.schema.script import script
from supervisor.core.runtime import exit_codes
from supervisor.errors import SettingsInvalid
from tests.support.logins import OWNER
from tests.support.service import ROOT, Service
from tests.upgrade import releases
from tests.upgrade.catalog import FUNCTIONS

pytestmark = pytest.mark.pg("18")  # the server that wrote the dumps

HEARTBEAT = """
insert into supervisor.parent (id, name, host, pid, version, state, expires_at)
select row_number() over (), 'of ' || version, 'host', 1, version, 'ready', now() + %s::interval
  from unnest(%s::text[]) version
"""


def test_the_oldest_accepted_release_is_the_last_one():
    assert releases.LAST.startswith("{}.{}.".format(*OLDEST_RELEASE))


@pytest.mark.parametrize("release", ["0.1.0", "0.10.0"])
def test_the_command_names_a_running_supervisor_and_migrates_once_it_has_stopped(blank_db, release):
    db, old, new = blank_db, releases.of(release), releases.Release(ROOT, "this tree")
    assert old.command(db, "migrate").returncode == 0
    before = db.rows(FUNCTIONS)
    settings = {"handlers": "tests.upgrade.plain_handlers", "roles": OWNER, "processes": 1, "name": "veteran"}

    with Service(db, root=old.root, **settings) as service:
        db.wait_for("select count(*) from supervisor.parent", 1, 60)
        refused = new.command(db, "migrate")
        assert refused.returncode == exit_codes.CONFIG, refused.stderr
        assert f"veteran ({release}" in refused.stderr
        assert db.rows(FUNCTIONS) == before
        db.execute("select supervisor.enqueue('t.noop')")
        db.wait_for("select count(*) from supervisor.history", 1, 60)
        assert service.stop() == exit_codes.OK

    assert new.command(db, "migrate").returncode == 0


@pytest.mark.parametrize("as_script", [False, True])
@pytest.mark.parametrize(("lease", "is_connected"), [("100 s", False), ("1 day", True)])
def test_only_a_current_heartbeat_of_an_older_release_counts(blank_db, request, as_script, lease, is_connected):
    db = blank_db
    releases.restore(db, "0.8.0")
    db.execute("delete from supervisor.parent")
    db.execute(HEARTBEAT, [lease, ["0.10.1", "0.11.0", "0.11.0rc1", "1.2.0", "0+source"]])
    if is_connected:
        request.addfinalizer(db.connect(application_name="pg-supervisor leases").close)
    before = db.rows(FUNCTIONS)

    def upgrade():
        return db.execute(script("supervisor", releases.SCHEMAS["0.8.0"])) if as_script else migrate(db.conninfo)

    with pytest.raises(psycopg.Error if as_script else SettingsInvalid, match=r": of 0.10.1 [^)]+\)\. Nothing was"):
        upgrade()
    assert db.rows(FUNCTIONS) == before

    db.execute("update supervisor.parent set expires_at = now() where version = '0.10.1'")
    upgrade()
    assert db.value("select max(version) from supervisor.migration") == known_version()


def test_a_long_lease_in_a_backup_does_not_count(blank_db):
    releases.restore(blank_db, "0.9.0")
    blank_db.execute("delete from supervisor.parent")
    blank_db.execute(HEARTBEAT, ["1 day", ["0.9.0"]])

    assert migrate(blank_db.conninfo).functions_installed
