"""What a check of a release can find, and what to do about each. Jobs with the same finding are counted together."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

LEVELS: Final = ("problem", "warning", "note")
_MAX_EXAMPLES: Final = 5
_MAX_GROUPS: Final = 200
_OVERFLOW_DETAIL: Final = "other findings of this sort"
_PARAMETER_MISMATCH: Final = re.compile(
    r"\((missing|extra_forbidden|unexpected_)|^(missing a|too many|got an|multiple) "
)
# What distinguishes jobs in a step's or signal's name: the rest of a quoted name after a colon, and words with digits.
_JOB_SPECIFIC_TEXT: Final = re.compile(r"(?<=\S:)[^\s']+(?=')|[\w.@-]*\d[\w.@-]*")
_ABOUT_AGENT: Final = re.compile(r"^the agent calls |: this call of the agent |If you changed the agent")
_KEEP_AGENT: Final = "branch on job.version so that older jobs follow the old code, with the old agent and its tools"
_REPLAY_RULES: Final = ("step", "order", "error", "unknown", "skipped")
_KEEP_CLIENT: Final = "follow the advice above, unless the application only sends tasks to another service"
_ABOUT_RESULT_TYPE: Final = "Change the type back"
_KEEP_RESULT_TYPE: Final = "make the return annotation accept the recorded results until these jobs are done"
_WRONG_VALUE: Final = "make the parameter's type accept the stored values until these jobs are done"


class Rule(NamedTuple):
    """A sort of finding: how bad it is, what a deploy would do, the remedy, and whether it can fail the check."""

    level: str
    outcome: str
    remedy: str
    can_fail: bool = True


_SHARED_NAME: Final = Rule(
    "warning",
    "would fail permanently on reaching two steps that share a name",
    "do not reuse the current or former name of another step, unless both steps have the same original name",
)
RULES: Final = {
    "kind": Rule(
        "problem",
        "would find no handler",
        "keep the handler, or add the kind to the `aliases` of its replacement. If another application runs this kind, "
        "pass --ignore-kind",
    ),
    "payload": Rule(
        "problem",
        "would fail payload validation",
        "give new parameters a default, and keep the old ones until these jobs are done",
    ),
    "surplus": Rule(
        "warning",
        "would wait for a version of the task that accepts the arguments",
        "keep the old parameters until these jobs are done. Otherwise the jobs are dead after "
        "SUPERVISOR_UNKNOWN_KIND_LIMIT_S",
        can_fail=False,
    ),
    "call": Rule(
        "warning",
        "would fail, unless a decorator or the task's class changes the arguments",
        "if you have changed the parameters, give new ones a default, and keep the old ones until these jobs are done",
        can_fail=False,
    ),
    "changed_call": Rule(
        "warning",
        "would fail, unless a signal's receiver, the task's class or a decorator changes the arguments",
        "give new parameters a default, and keep the old ones until these jobs are done. If your code does change "
        "these arguments, pass --ignore-kind",
    ),
    "removed": Rule(
        "warning",
        "has lost a parameter that the running supervisors still have",
        "deploy in this order: stop passing the argument, then remove the parameter when no queued job has it. If the "
        "running supervisors require the argument, make it optional in a deploy before these",
        can_fail=False,
    ),
    "required": Rule(
        "warning",
        "now requires an argument that the running supervisors do not require",
        "deploy in this order: supervisors on which the argument is optional, then code that always passes it. Require "
        "it when no queued job lacks it",
        can_fail=False,
    ),
    "schedule": Rule(
        "warning", "would enqueue jobs that cannot run", "pass the task's arguments in payload=", can_fail=False
    ),
    "key": Rule("problem", "could not be decrypted", "keep that key in SUPERVISOR_PAYLOAD_KEYS, also for the check"),
    "step": Rule(
        "problem",
        "would fail permanently at a recorded step",
        "if you renamed the step, add formerly= with its old name. Otherwise keep the old code until these jobs are "
        "done",
    ),
    "held": Rule(
        "problem",
        "would wait, because this release cannot continue what an earlier one began",
        "let release 0.10 finish these jobs before you migrate, or port the handler "
        "(docs/upgrades.md#jobs-that-inferred-replay-began)",
    ),
    "order": Rule(
        "problem",
        "would run a new step before, or instead of, a recorded step",
        "branch on job.version so that older jobs follow the old code. If you have only renamed a step, add formerly=",
    ),
    "error": Rule(
        "problem",
        "would fail during replay",
        "make the code between the steps accept the recorded results",
    ),
    "workflow": Rule("problem", "would lose or repeat an effect", "change the workflow as described above"),
    "unsupported": Rule("problem", "would fail at a line that cannot be replayed", "change that line"),
    "type": Rule("problem", "would fail at a result that cannot be stored", "change the return annotation"),
    "unchecked": Rule("problem", "could not be checked", "fix the error that stopped the check, or raise --time-limit"),
    "unknown": Rule(
        "warning",
        "could not be replayed to the last recorded step",
        "move the handler's I/O and slow work into steps, and connect clients on first use",
    ),
    "version": Rule(
        "warning",
        "would wait until a newer version is deployed again",
        "keep the higher `version` and its steps, and revert only the faulty change",
    ),
    "without_steps": Rule(
        "warning",
        "would wait, because steps are recorded and the handler has none",
        "keep the workflow until these jobs are done. If the handler does call the steps, declare `steps=True`",
    ),
    "shared": _SHARED_NAME,
    "shared_in_task": _SHARED_NAME._replace(can_fail=False),
    "child_result": Rule(
        "warning",
        "would fail permanently when the remaining child jobs have finished",
        "make the child job's return type accept the old results until these jobs are done",
        can_fail=False,
    ),
    "clock": Rule("warning", "may diverge in a replay", "change the workflow as described above", can_fail=False),
    "risk": Rule("warning", "may fail, or repeat or skip work", "change it as described above", can_fail=False),
    "refused": Rule("problem", "of Celery would not work", "change it as described above"),
    "guess": Rule("problem", "of Celery would be guessed, so some tasks would not run", "add the setting named above"),
    "queues": Rule(
        "warning",
        "of Celery would keep a supervisor without --queues from starting",
        "nothing, if you pass --queues to each supervisor",
        can_fail=False,
    ),
    "unmoved": Rule(
        "warning",
        "of Celery would keep the project's tasks on the old broker",
        "nothing, if these tasks are meant to stay there",
        can_fail=False,
    ),
    "migration": Rule(
        "problem",
        "would stop `supervisor migrate`",
        "drop it, migrate, and create it again. A function needs no dropping if you first replace its BEGIN ATOMIC or "
        "RETURN body with a quoted one (AS $$ ... $$)",
    ),
    "ignored": Rule(
        "warning",
        "of Celery would have no effect",
        "follow the advice above, or remove it once no Celery worker needs it",
    ),
    "repeated": Rule(
        "warning",
        "of Celery would take effect in every new worker",
        "close these resources at the end of the import, or open them in a receiver of worker_process_init",
        can_fail=False,
    ),
    "differs": Rule("note", "of Celery would behave differently", ""),
    "former": Rule(
        "note", "would pass a step's former name to the failure handler", "make the failure handler accept both names"
    ),
    "skipped": Rule(
        "note",
        "would skip a recorded step",
        "if the workflow depends on something that can change, such as an order's status, read that in a step. If you "
        "removed the step on purpose, do nothing",
    ),
}


class Incompatibility(NamedTuple):
    """What is wrong with one job or schedule. *rule* is a key of RULES."""

    rule: str
    detail: str


@dataclass(slots=True)
class Group:
    """The jobs, or the schedules, of one kind that have the same finding."""

    of: str
    """What is counted, in the plural: "jobs", "schedules", "handlers" and so on."""
    kind: str
    rule: str
    detail: str
    count: int = 0
    examples: list[int | str] = field(default_factory=list)

    @property
    def level(self) -> str:
        """One of LEVELS."""
        return RULES[self.rule].level

    @property
    def is_unmoved_application(self) -> bool:
        """Whether it is the warning about a second Celery application, which is not a setting."""
        return self.rule == "ignored" and self.detail.startswith("the application ")

    @property
    def what(self) -> str:
        """The finding as a sentence."""
        if self.is_unmoved_application:
            return f"Celery would keep using another broker for {self.detail}"
        if self.rule in ("removed", "required"):
            return f"the {self.of[:-1]} {self.kind!r} {RULES[self.rule].outcome}: {self.detail}"
        kind_suffix = f" of {self.kind!r}" if self.kind else ""
        summary = (
            f"{self.count:,} {self.of if self.count > 1 else self.of[:-1]}{kind_suffix} {RULES[self.rule].outcome}"
        )
        return f"{summary}: {self.detail}" if self.detail else summary

    @property
    def remedy(self) -> str:
        """What to do about the finding. It is empty if the finding only describes a difference."""
        if self.rule == "payload" and self.detail != _OVERFLOW_DETAIL and not _PARAMETER_MISMATCH.search(self.detail):
            return _WRONG_VALUE
        if self.rule in ("step", "order") and _ABOUT_AGENT.search(self.detail):
            return _KEEP_AGENT
        if self.rule == "step" and _ABOUT_RESULT_TYPE in self.detail:
            return _KEEP_RESULT_TYPE
        if self.is_unmoved_application:
            return _KEEP_CLIENT
        return RULES[self.rule].remedy

    def document(self) -> dict[str, Any]:
        """The group as data for programs."""
        return {
            "level": self.level, "check": self.rule, "of": self.of, "kind": self.kind, "count": self.count,
            "examples": self.examples, "detail": self.detail, "what": self.what, "remedy": self.remedy,
        }  # fmt: skip


@dataclass(slots=True)
class Findings:
    """What was checked and found."""

    jobs: int = 0
    replayed: int = 0
    schedules: int = 0
    _groups: dict[tuple[str, str, str, str], Group] = field(default_factory=dict)

    def add(self, of: str, kind: str, misfit: Incompatibility, examples: Iterable[int | str], count: int = 1) -> None:
        """Count *misfit* for *count* jobs or schedules. Replays that differ only in ids are one finding."""
        key = (
            of,
            kind,
            misfit.rule,
            _JOB_SPECIFIC_TEXT.sub("#", misfit.detail) if misfit.rule in _REPLAY_RULES else misfit.detail,
        )
        if key not in self._groups and len(self._groups) >= _MAX_GROUPS:  # errors may quote the values of each job
            key = (of, kind, misfit.rule, _OVERFLOW_DETAIL)
            misfit = Incompatibility(misfit.rule, _OVERFLOW_DETAIL)
        group = self._groups.setdefault(key, Group(of, kind, *misfit))
        group.count += count
        group.examples = sorted([*group.examples, *examples])[:_MAX_EXAMPLES]

    @property
    def groups(self) -> list[Group]:
        """The worst first, and among these the largest."""
        return sorted(
            self._groups.values(),
            key=lambda group: (LEVELS.index(group.level), -group.count, group.kind, group.detail),
        )

    def document(self) -> dict[str, Any]:
        """Everything as data for programs."""
        checked = {"jobs": self.jobs, "replayed": self.replayed, "schedules": self.schedules}
        return {**checked, "findings": [group.document() for group in self.groups]}

    def include(self, document: dict[str, Any]) -> None:
        """Add what another process has put into *document*."""
        self.jobs += document["jobs"]
        self.replayed += document["replayed"]
        self.schedules += document["schedules"]
        for finding in document["findings"]:
            self.add(
                finding["of"],
                finding["kind"],
                Incompatibility(finding["check"], finding["detail"]),
                finding["examples"],
                finding["count"],
            )
