"""The settings of Mayan EDMS before it moves."""

import json
import os

from mayan.settings.production import *

DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ["TEST_REDIS"]


class NoMigrations:
    """Mayan's migrations take very long, so `migrate --run-syncdb` creates its tables from the models."""

    def __contains__(self, label):
        return True

    def __getitem__(self, label):
        return None


MIGRATION_MODULES = NoMigrations()
