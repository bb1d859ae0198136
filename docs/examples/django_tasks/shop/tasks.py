"""The tasks do not change when you switch backends."""

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task


@task(queue_name="default", priority=5)
def welcome(user_id: int) -> str:
    return f"welcome, user {user_id}"
