"""The model behind the forms that use Django's ORM. observing.py creates its table."""

from django.db import models


class Book(models.Model):
    id = models.IntegerField(primary_key=True)
    title = models.TextField()

    class Meta:
        app_label = "forms"
        db_table = "book"
