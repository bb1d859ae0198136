"""Weblate's settings before it moves: its example settings, without anything that reaches another host."""

import json
import os

from weblate.settings_example import *

DEBUG = False
SECRET_KEY = "only for this test, and long enough that Weblate does not complain"
SITE_DOMAIN = OTP_WEBAUTHN_RP_ID = "localhost"
OTP_WEBAUTHN_ALLOWED_ORIGINS = ["https://localhost"]
DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
DATA_DIR = os.path.expanduser("~/data")
CACHE_DIR = f"{DATA_DIR}/cache"
STATIC_ROOT, MEDIA_ROOT = f"{DATA_DIR}/static", f"{DATA_DIR}/media"
CACHES["default"]["LOCATION"] = f"{os.environ['TEST_REDIS']}/1"
CACHES["avatar"]["LOCATION"] = f"{CACHE_DIR}/avatar"
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ["TEST_REDIS"]
for logger in LOGGING["loggers"].values():
    logger["handlers"] = ["console" if name == "syslog" else name for name in logger["handlers"]]

BACKGROUND_ADMIN_CHECKS = False  # they ask PyPI for the newest version
ENABLE_AVATARS = False
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"

SENTRY_DSN = os.environ["SENTRY_DSN"]
SENTRY_TRACES_SAMPLE_RATE = 1.0
SENTRY_MONITOR_BEAT_TASKS = True
