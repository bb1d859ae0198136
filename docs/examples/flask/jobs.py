from supervisor import Job, handler
from supervisor.sqlalchemy import job_session

from models import Order, db


@handler("order.confirm")
def confirm(job: Job, order_id: int) -> None:
    with job_session(job, db.session):  # commits the update and marks the job as done
        db.session.get_one(Order, order_id).status = "confirmed"
