"""A job that starts a program, as handlers do."""

import subprocess

from supervisor import handler


@handler("shell", max_attempts=1)
def shell(line: str) -> None:
    subprocess.run(["sh", "-ec", line], check=True, timeout=100)
