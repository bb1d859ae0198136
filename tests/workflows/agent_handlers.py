"""The agents of agent_shop.py in a job for a real worker. Calls and tokens go to the table `effects`."""

import os
import signal
import time

from supervisor import AsyncJob, workflow
from supervisor.pydantic_ai import run_agent
from tests.support.handlers import record
from tests.workflows import agent_shop


class MortalShop(agent_shop.Shop):
    """Its process dies once, when the model is asked after the refund of *fatal*."""

    def __init__(self, job, fatal):
        super().__init__(seed=os.getpid())
        self.job, self.fatal = job, fatal

    def did(self, who, what):
        if (who, what) == (self.fatal, "thought 2") and self.job.crashes == 0:
            os.kill(os.getpid(), signal.SIGKILL)
            time.sleep(10)
        record(self.job, f"{who} {what}")

    def asked(self, who, token):
        record(self.job, f"token {who} {token}")


@workflow("agents.shop", result_for=600)
async def serve(job: AsyncJob, customers: list[str], together: str, way: str) -> list[str]:
    agent = MortalShop(job, customers[0]).agent()

    async def one(who: str) -> str:
        async with job.timeout(7 * 86_400):
            return await run_agent(job, getattr(agent_shop, way)(agent, who))

    return await getattr(agent_shop, together)(job, one, customers)
