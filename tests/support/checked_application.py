"""An application that a test deploys, changes and passes to `supervisor check`."""

import json

import pytest

from supervisor.core.runtime import exit_codes
from tests.support.service import ROOT


class Application:
    """A module `shop` that is deployed and checked."""

    def __init__(self, db, cli, service, place):
        self._db, self._cli, self._service, self._place = db, cli, service, place
        self.effects = place / "effects"
        self.effects.touch()
        self.env = {"PYTHONPATH": f"{ROOT}:{place}", "EFFECTS": str(self.effects), "PYTHONDONTWRITEBYTECODE": "1"}

    def write(self, text):
        (self._place / "shop.py").write_text(text)

    def deploy(self):
        return self._service(handlers="shop", processes=1, env=self.env)

    def until_all_wait(self, count):
        running = self.deploy()
        waiting = "select count(*) from supervisor.jobs where waits_for = 'signal'"
        self._db.wait_for(waiting, count, 90)
        running.stop()

    def check(self, *words, code=exit_codes.PROBLEMS):
        ran = self._cli("check", "--handlers", "shop", *words, **self.env)
        assert ran.code == code, ran
        return ran

    def found(self, *words, **options):
        return json.loads(self.check("--json", *words, **options).out)


@pytest.fixture
def shop(db, cli, service, tmp_path):
    return Application(db, cli, service, tmp_path)
