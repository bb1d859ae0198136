"""A circuit breaker for external dependencies: `@handler("invoice.send", needs="stripe")`.

While a dependency is unavailable, its jobs wait without using up attempts. The code calls a dependency a *need*. A run
*lacks* a need if it fails because of an outage, and a need is *closed* while its jobs wait.

    1. A run fails with an error that indicates an outage.                       model.py, worker.py
    2. The database parks the job. After several failures it closes the need.    sql/
    3. The parent reads the closed needs, and sends them to its workers.         parent.py
    4. Workers return the jobs of a closed need without running them.            worker.py
    5. One job at a time runs as a probe. Its success opens the need again.      sql/; in a workflow also call_sites.py

Operators list, close and open needs through api.py, which is public as `supervisor.needs`.

Always true:

* Only the database closes and opens a need. A worker that has not heard of an outage yet runs the job, and that costs
  no attempt.
* Claims know nothing about needs. While no dependency is failing, a worker only checks that a dict is empty.

Elsewhere: the guide (docs/retries.md); the exception `Unavailable` (model/outcome.py); the commands (cli/needs.py).
"""
