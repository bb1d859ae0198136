"""pretalx's settings before it moves."""

import json
import os

from pretalx.settings import *

DATABASES = {"default": json.loads(os.environ["TEST_DATABASE"])}
EMAIL_BACKEND = "django.core.mail.backends.filebased.EmailBackend"
EMAIL_FILE_PATH = os.path.expanduser("~/mail")
