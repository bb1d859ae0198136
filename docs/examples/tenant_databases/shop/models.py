from django.db import models


class Order(models.Model):
    id: models.BigAutoField[int, int] = models.BigAutoField(primary_key=True)
    email: models.EmailField[str, str] = models.EmailField()
    status: models.CharField[str, str] = models.CharField(max_length=20, default="new")
