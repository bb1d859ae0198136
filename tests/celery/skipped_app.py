"""An application with each sort of entry in `beat_schedule`."""

from datetime import datetime, timedelta

from celery import Celery
from celery.schedules import BaseSchedule, crontab, schedule


class Never(BaseSchedule):
    def is_due(self, last_run_at):
        return False, 60


print("this must not spoil the JSON")

app = Celery("skipped", set_as_current=False)
app.conf.update(broker_transport="supervisor.celery:Transport", timezone="Asia/Tokyo")
app.conf.beat_schedule = {
    name: {"task": "bill", "schedule": timing}
    for name, timing in {
        "daily": crontab(hour=9, minute=0),
        "yearly": crontab(hour=9, minute=0, day_of_month=1, month_of_year=1),
        "interval": timedelta(days=2),
        "long": timedelta(days=30),
        "relative": schedule(timedelta(days=2), relative=True),
        "local": schedule(timedelta(days=2), nowfun=datetime.now),
        "own": Never(),
    }.items()
}
