"""Run Pydantic AI agents in workflows that survive crashes and deploys. Each model call and tool call is a step.

    agent = Agent("openai:gpt-5", name="support", capabilities=[JobDurability()])

    @workflow("support.answer", result_for=86_400)
    async def answer(job: AsyncJob, question: str) -> str:
        return (await run_agent(job, agent.run(question))).output

Always true: what a step has returned is stored before the agent goes on. So a replay repeats only the calls that were
in progress. Outside of `run_agent`, the agent runs as if it had no JobDurability.

Elsewhere: the hooks of Pydantic AI (capability.py) pass each call to the recorder of `run_agent` (workflow.py).
Needs the extra `pydantic-ai`.
"""

from supervisor.pydantic_ai.capability import JobDurability
from supervisor.pydantic_ai.internals import warn_of_missing
from supervisor.pydantic_ai.workflow import run_agent

__all__ = ["JobDurability", "run_agent"]

warn_of_missing()
