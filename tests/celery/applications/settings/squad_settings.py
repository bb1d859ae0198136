"""SQUAD's settings before it moves. SQUAD executes this file at the end of its own settings."""

DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
EMAIL_BACKEND = "django.core.mail.backends.dummy.EmailBackend"
CELERY_BEAT_SCHEDULE["report_cleanup"]["schedule"] = 5.0  # instead of once a day
