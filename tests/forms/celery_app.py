"""The Celery application of the cells that need one."""

import os

from celery import Celery

app = Celery("forms", include=os.environ["FORMS_CELLS"].split(","))
app.conf.update(broker_transport="supervisor.celery:Transport", result_backend="supervisor.celery:Backend")
