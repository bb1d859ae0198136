"""The sum of many verdicts."""

from collections import Counter
from dataclasses import dataclass, field

from tests.workflows.programs.judge import Verdict
from tests.workflows.programs.tree import ways_of


@dataclass
class Figures:
    """A program counts as wrong, or else as refused, if one of its jobs was."""

    programs: int = 0
    jobs: int = 0
    runs: int = 0
    effects: int = 0
    dead: int = 0
    compensated: int = 0
    ways: Counter = field(default_factory=Counter)
    faults: Counter = field(default_factory=Counter)
    wrong: dict[int, Verdict] = field(default_factory=dict)
    refused: dict[int, Verdict] = field(default_factory=dict)

    def add(self, number, verdicts):
        self.programs += 1
        for verdict in verdicts:
            job = verdict.job
            self.jobs += 1
            self.runs += sum(one.what == "run" for one in job.events)
            self.effects += len(job.of("call")) + len(job.rows)
            self.compensated += len(job.of("reverse"))
            self.dead += verdict.word == "right" and job.status == "dead"
            self.faults["killed runs"] += len(job.killed)
            counted = ("cancel", "drain", "answer", "incompatible")
            self.faults.update(cut.partition(" after ")[0] for cut in job.cuts if cut.startswith(counted))
            if verdict.word != "right":
                getattr(self, verdict.word).setdefault(number, verdict)
        self.ways.update(ways_of(job.source))
        if number in self.wrong:
            self.refused.pop(number, None)

    @property
    def good(self):
        return not self.wrong and not self.refused

    def text(self):
        return "\n".join(
            [
                f"programs  {self.programs} {dict(self.ways) or ''}",
                f"jobs      {self.jobs} ({self.dead} dead, as their program raises in memory)",
                f"effects   {self.effects}",
                f"reversed  {self.compensated}",
                f"runs      {self.runs}",
                f"cuts      {self.runs - self.jobs} (waits, failures, and {dict(self.faults)})",
                f"wrong     {len(self.wrong)}{_some(self.wrong)}",
                f"refused   {len(self.refused)}{_some(self.refused)}",
            ]
        )


def _some(verdicts):
    return f" (numbers {', '.join(map(str, list(verdicts)[:30]))})" if verdicts else ""
