"""An example of each message that a workflow can catch and read. error_texts.txt has their released texts."""

from pydantic import BaseModel, SecretStr

from supervisor import NewJob
from supervisor import errors as e


class Login(BaseModel):
    password: SecretStr


def refusal(*arguments, **options):
    try:
        NewJob(*arguments, **options)
    except e.InvalidJob as error:
        return error
    raise AssertionError("the job is valid")


def samples():
    dead, gone = e.FailedJob(7, "k", "dead", "attempts", "E: x\nmore"), e.FailedJob(8, "k", "gone", None, None)
    with_reason = (
        *(e.InvalidJob, e.InvalidEvent, e.InvalidQueue, e.InvalidSchedule, e.InvalidHandler, e.InvalidHook),
        *(e.PayloadInvalid, e.UnknownArguments, e.InvalidResult, e.NodeUnknown, e.PlatformUnsupported),
        *(e.HandlersFailed, e.BrokerRefused),
    )
    with_name = (e.SignalTimeout, e.MessageTimeout, e.BranchCancelled, e.UnknownKind, e.CannotWait, e.SchemaMissing)
    return [
        *(kind("name", "reason") for kind in with_reason),
        *(kind("name") for kind in with_name),
        *(kind(7) for kind in (e.JobUnknown, e.ResultGone, e.LeaseLost)),
        *(e.ResultNotStored(7, remedy) for remedy in ("result_for", "set_result")),
        e.ResultMismatch(7, "reason"),
        *(e.JobsFailed("step", failed, 9) for failed in ([dead], [dead] * 6, [gone])),
        e.ChildJobFailed("step", [dead], 9),
        *(e.MessageRefused(7, reason, 1000) for reason in ("full", "dead", "done")),
        *(e.UniqueConflict("key", 7, more) for more in (0, 2)),
        *(e.CannotDecrypt("a"), e.CannotDecrypt("a", ["b"]), e.CannotDecrypt("a", damaged=True)),
        *(e.IllegalMove("done", "claim", allowed) for allowed in ([], ["retry"])),
        *(e.DatabaseUnavailable("reason", seconds) for seconds in (0, 5)),
        e.StepTimeout("step", 1.5),
        e.InvalidStep("kind", "step", "reason"),
        e.StreamGone(7, 24),
        e.JobFailed(7, "attempts", "E: x\nmore", 3),
        e.JobCancelled(7, "operator", None),
        e.NotExactlyOnce(7, "reason", "Remedy"),
        e.SchemaTooNew("name", 2, 1),
        e.SettingsInvalid(["one", "two"]),
        # A workflow builds its child jobs outside of steps, often from data that it has not checked.
        *(refusal("k", {"a": value}) for value in ("\0", "\ud800", float("nan"), object(), "x" * 2**25)),
        *(refusal("k", unique_key=key) for key in ("", "\0", "x" * 10_000)),
        refusal(""),
        refusal("k", queue=""),
        refusal("k", priority=10**6),
        refusal("k", Login(password="secret")),
    ]


def lines():
    return [f"{type(error).__name__}: {error}" for error in samples()]
