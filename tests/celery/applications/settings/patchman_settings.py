"""Patchman's settings before it moves, without the schedules, which download from other hosts."""

import json
import os

from patchman.settings import *

SECRET_KEY = "only for this test"
DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
CELERY_BROKER_URL = CACHES["default"]["LOCATION"] = os.environ["TEST_REDIS"]
CELERY_BEAT_SCHEDULE = {}
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
