"""A pickle of a public class names the module that defined it in its release, so that name must keep working."""

import importlib
import pickle
import re
import subprocess

import pytest

from tests.support.service import ROOT
from tests.upgrade.releases import COMMITS

MODULES = ("supervisor", "supervisor.needs", "supervisor.queues", "supervisor.schedules")
NOT_PICKLED = {"Results"}  # it holds connections


def public_classes():
    found = {}
    for module in map(importlib.import_module, MODULES):
        found |= {name: getattr(module, name) for name in module.__all__}
    return {name: one for name, one in found.items() if isinstance(one, type) and name not in NOT_PICKLED}


@pytest.mark.parametrize("release", ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.9.0"])
def test_a_pickle_of_an_earlier_release_finds_its_class(release):
    classes = public_classes()
    pattern = rf"^class ({'|'.join(classes)})\b"
    words = ["git", "grep", "-oE", pattern, COMMITS[release], "--", "supervisor", ":!supervisor/django"]
    defined = re.findall(r":(.*)\.py:class (\w+)", subprocess.check_output(words, cwd=ROOT, text=True))

    loaded = {name: pickle.loads(f"c{path.replace('/', '.')}\n{name}\n.".encode()) for path, name in defined}

    assert {"Schedule", "QueueSettings", "Need", "Cron"} <= loaded.keys()
    assert loaded == {name: classes[name] for name in loaded}


def test_queue_settings_that_0_4_0_has_cached_are_loaded():
    cached = b"csupervisor.db.queries.queues\nQueueSettings\n(Vemail\nNNI5\nNI01\nI2\ntR."

    settings = pickle.loads(cached)

    assert isinstance(settings, public_classes()["QueueSettings"])
    assert (settings.name, settings.max_running, settings.running) == ("email", 5, 2)
