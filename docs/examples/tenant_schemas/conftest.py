"""Fixtures that run real supervisors against databases on the embedded PostgreSQL."""

import os
import subprocess
import sys
import uuid

import django
import psycopg
import pytest
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from psycopg.conninfo import conninfo_to_dict

pytest_plugins = ["supervisor.testing.pytest"]


@pytest.fixture(scope="session", autouse=True)
def databases(supervisor_server):
    names = {"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "password": "PGPASSWORD"}
    os.environ |= {names[key]: value for key, value in conninfo_to_dict(supervisor_server).items() if key in names}
    os.environ |= {"DATABASE_PREFIX": f"test_{uuid.uuid4().hex}", "DJANGO_SETTINGS_MODULE": "mysite.settings"}
    django.setup()
    with psycopg.connect(supervisor_server, autocommit=True) as admin:
        for alias, database in settings.DATABASES.items():
            admin.execute(f"create database {database['NAME']}")
            call_command("migrate", database=alias, verbosity=0)
        yield
        connections.close_all()
        for database in settings.DATABASES.values():
            admin.execute(f"drop database {database['NAME']} with (force)")


@pytest.fixture
def run_service(tmp_path):
    """Run a supervisor until no jobs are left."""

    def run(*words):
        command = [sys.executable, "manage.py", "supervisor", "run", "--until-idle=0.5", "--processes=1", *words]
        subprocess.run([*command, "--health-port=off", f"--run-dir={tmp_path}"], check=True, timeout=120)

    return run
