"""Workers get the settings that a custom manage.py has made."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any, Final

import pytest
from psycopg.conninfo import conninfo_to_dict

from supervisor import enqueue
from tests.support.database import Database

ROOT: Final = Path(__file__).parents[2]
CONFIG: Final = """
INSTALLED_APPS = ["supervisor.django", "shop"]
MIDDLEWARE = []
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "NAME": "{dbname}", "USER": "{user}",
                         "PASSWORD": {password!r}, "HOST": "{host}", "PORT": "{port}"}}}}
SHOP = {{"price": lambda: 7, "old": True}}
"""
APP: Final = """
from django.apps import AppConfig
from django.conf import settings

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        settings.MIDDLEWARE.append("of the app")
"""
TASKS: Final = """
import json, os, time
from django.apps import apps
from django.conf import settings
from django.db import connections
from supervisor import handler

@handler("look")
def look():
    with connections["logs"].cursor() as cursor:
        cursor.execute("select 1")
    shop = {key: value() if callable(value) else value for key, value in settings.SHOP.items()}
    seen = [apps.is_installed("plugin"), settings.MIDDLEWARE, shop, settings.LATE, time.tzname[0]]
    with open("seen.json", "w") as out:
        json.dump([*seen, [name for name in os.environ if name.startswith("_SUPERVISOR_DJANGO")]], out)
"""
LOADERS: Final = {
    "module": "sys.path.append('etc'); os.environ['DJANGO_SETTINGS_MODULE'] = 'config'; import config",
    "file": """
os.environ["DJANGO_SETTINGS_MODULE"] = "product_config"
spec = importlib.util.spec_from_file_location("product_config", "etc/config.py")
config = sys.modules["product_config"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(config)
""",
    "configure": "config = types.SimpleNamespace(**runpy.run_path('etc/config.py'))",
}
LAUNCHER: Final = """
import importlib.util, os, runpy, sys, types
import django
from django.conf import settings
from django.core.management import call_command, execute_from_command_line

print("launched", flush=True)
{load}
config.INSTALLED_APPS.append("plugin")
config.DATABASES["logs"] = dict(config.DATABASES["default"])
config.TIME_ZONE = "Asia/Tokyo"
config.SHOP.update(token="top secret", hook=lambda: "top secret")
del config.SHOP["old"]
if "DJANGO_SETTINGS_MODULE" not in os.environ:
    settings.configure(**{{name: value for name, value in vars(config).items() if name.isupper()}})
django.setup()
settings.LATE = "after the setup"
execute_from_command_line() if "DJANGO_SETTINGS_MODULE" in os.environ else call_command(*sys.argv[1:])
"""


@pytest.mark.parametrize("way", LOADERS)
def test_a_worker_has_the_settings_of_the_launcher(db: Database, tmp_path: Path, way: str) -> None:
    files = {"etc/config.py": CONFIG.format(**conninfo_to_dict(db.conninfo)), "shop/apps.py": APP}
    files |= {"shop/__init__.py": "", "shop/tasks.py": TASKS, "plugin/__init__.py": ""}
    for name, text in {**files, "launch.py": LAUNCHER.format(load=LOADERS[way])}.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    enqueue(db.connect(), "look")
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SUPERVISOR_", "DJANGO_"))}
    words = ["supervisor", "run", "--processes=1", "--health-port=off", "--run-dir=run", "--until-idle=0.2s"]
    done = subprocess.run(
        [sys.executable, "launch.py", *words],
        cwd=tmp_path,
        env={**env, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=80,
    )
    assert (done.returncode, db.statuses()) == (0, {"done": 1}), done.stdout

    shop: dict[str, Any] = {"token": "top secret"} if way == "configure" else {"token": "top secret", "price": 7}
    seen = json.loads((tmp_path / "seen.json").read_text())
    assert seen == [True, ["of the app"], shop, "after the setup", "UTC" if way == "configure" else "JST", []]
    warnings = [line for line in done.stdout.splitlines() if "setting.not_passed" in line]
    assert (len(warnings), "SHOP.hook" in str(warnings)) == (2 if way == "configure" else 1, True)
    assert (done.stdout.count("launched"), "top secret" in done.stdout) == (1, False)
