"""The handlers and tasks of a Django project. `manage.py supervisor` lets workers import this module.

Importing it sets Django up if that is still to be done, imports the `tasks` module of each installed app and the URLs,
and makes a handler of each task. Tests that run jobs by `supervisor.testing.drain` import it too.
"""

import django
from django.apps import apps

from supervisor.django.discovery import declare_celery_tasks, declare_tasks, import_tasks, import_urls
from supervisor.service.worker.lifecycle import gevent_check

if not apps.ready:
    django.setup()
import_tasks()
with gevent_check.suppress_patch_all():
    import_urls()
declare_tasks()
declare_celery_tasks()
