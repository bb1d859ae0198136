"""Nautobot's settings before it moves. Nautobot has no setting for Sentry, so this file starts the SDK."""

import json
import os

import sentry_sdk
from nautobot.core.settings import *

ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = "only for this test, and long enough that Nautobot does not complain"
DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
INSTALLATION_METRICS_ENABLED = False
RELEASE_CHECK_URL = ""

sentry_sdk.init(dsn=os.environ["SENTRY_DSN"], traces_sample_rate=1.0)


class OnlyOurMigrations:
    """Nautobot's 500 migrations take very long, so `migrate --run-syncdb` creates its tables from the models."""

    def __contains__(self, label):
        return label != "supervisor"

    def __getitem__(self, label):
        return None


MIGRATION_MODULES = OnlyOurMigrations()
