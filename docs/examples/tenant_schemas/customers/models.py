from django.db import models
from django_tenants.models import DomainMixin, TenantMixin


class Customer(TenantMixin):
    id = models.BigAutoField(primary_key=True)


class Domain(DomainMixin):
    id = models.BigAutoField(primary_key=True)
