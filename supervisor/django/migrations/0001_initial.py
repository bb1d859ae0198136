"""Installs the schema of the job queue. Later changes of the schema follow each `migrate` (schema.py)."""

from typing import Any

from django.db import migrations, models

from supervisor.django.models import Job, Queue, Schedule
from supervisor.django.schema import InstallSchema


def _as_it_is(model: type[models.Model]) -> migrations.CreateModel:
    """The present form of a model. It has no table of Django's, so its history does not matter."""
    fields: list[Any] = [(field.name, field.clone()) for field in model._meta.local_fields]
    return migrations.CreateModel(name=model.__name__, fields=fields, options=dict(model._meta.original_attrs))


class Migration(migrations.Migration):
    """The only migration: tables are installed and upgraded by the queue's own migrations."""

    initial = True
    atomic = False  # the schema is installed on a connection of its own
    operations = (InstallSchema(), *map(_as_it_is, (Job, Queue, Schedule)))
