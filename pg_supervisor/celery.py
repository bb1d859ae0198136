from supervisor.celery import *
