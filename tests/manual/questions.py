"""Questions in a user's own words, each with the pages that answer it. A model has written and labelled them.

Tune the search only with TUNING. HELD_OUT measures it: a change that is made for one of these questions spoils that.
The search's vocabulary has the same author as these questions, so other people's questions may score lower.
"""

_QUESTIONS = {
    "how do I run a job every day": "cron",
    "send a reminder two hours from now": "enqueue",
    "how do I deploy with docker": "containers",
    "stop the same task from being queued twice": "enqueue",
    "my task is stuck and never starts": "debugging",
    "how many times does a failing task get retried": "handlers crashes",
    "get the return value of a task": "results",
    "only 10 calls per minute to an external API": "order queues",
    "what happens when the server loses power in the middle of a job": "crashes",
    "is there a web UI": "dashboard",
    "write unit tests for my tasks": "testing",
    "rerun everything that failed last night": "dead-jobs commands",
    "wait for a human to approve before continuing": "durable messages agents",
    "show LLM tokens in the browser as they arrive": "streams agents",
    "make urgent jobs go first": "queues enqueue",
    "remove all data of a user for GDPR": "deleting",
    "too many database connections": "operations postgresql",
    "does it work on my Mac": "platforms",
    "kill a task that takes too long": "handlers endings",
    "share one HTTP client between jobs": "hooks",
    "run task B after task A has finished": "order enqueue",
    "one big customer starves all the others": "queues",
    "send errors to Sentry": "hooks",
    "keep sensitive arguments secret in the database": "encryption",
    "publish a message to Kafka when my transaction commits": "outbox",
    "update to a new version without downtime": "upgrades",
    "clean up old finished jobs": "operations",
    "which permissions does the database user need": "roles",
    "roll back earlier steps when a workflow fails": "endings durable",
    "can I use it with Supabase": "managed",
    "show a progress bar for a long import": "results",
    "temporarily stop processing a queue": "queues",
    "autoscale workers on k8s": "kubernetes helm",
    "abort a job that is already running": "commands handlers",
    "what replaces celery beat": "from-celery cron",
    "restart automatically when I edit my code": "service",
    "a third party service is down and my jobs burn their retries": "outages",
    "where can I see what a job printed or logged": "logs",
    "add a job from Node or Go": "enqueue sql",
    "how fast is it compared to other queues": "benchmarks choosing",
}
_ALL = [(question, set(pages.split())) for question, pages in _QUESTIONS.items()]
TUNING, HELD_OUT = _ALL[::2], _ALL[1::2]
