"""Identifies the child jobs of a gather, also if their handlers have been renamed with `aliases=`."""

from collections.abc import Sequence

from supervisor.core.model.handler import registry
from supervisor.core.model.new_job import NewJob
from supervisor.workflows.journal.call import Call
from supervisor.workflows.journal.origin import are_same_jobs, digest_of_jobs, hash_of
from supervisor.workflows.journal.stable_repr import earlier_reprs, stable_repr


def set_job_digests(call: Call, salt: int, recorded: Sequence[str] = (), recorded_digest: str = "") -> None:
    """Set the digests of the gather *call*. A job counts under the name that one of the *recorded* digests has.

    If an earlier Python has made the *recorded_digest* of the same jobs, the digest is made as it was then.
    """
    recorded_digests = set(recorded)
    texts = [
        _job_text(job, recorded_digests) if recorded_digests else f"{job.kind} {job.payload_json}"
        for job in call.jobs or ()
    ]
    call.digest = digest_of_jobs(salt, texts, stable_repr)
    for show in earlier_reprs("".join(texts)) if recorded_digest else ():
        if are_same_jobs(earlier := digest_of_jobs(salt, texts, show), recorded_digest):
            call.digest = earlier
    call.job_digests = [*map(hash_of, texts)]
    call.salt = salt


def _job_text(job: NewJob, recorded_digests: set[str]) -> str:
    handler = registry().get(job.kind)
    kinds = (job.kind,) if handler is None else (job.kind, handler.kind, *handler.aliases)
    texts = [f"{kind} {job.payload_json}" for kind in kinds]
    return next((text for text in texts if hash_of(text) in recorded_digests), texts[0])
