"""Other queues, and the bare loops, run beside the service on the same server: `--against NAME,...`.

    registry.py  the peers, and what each needs        env.py    an environment for each, made on demand
    crew.py      a peer's processes, seen from here    shell.py  what all Python programs of peers share
    bare.py      claim + delete by asyncpg, LISTEN     shell.mjs the same for Node
    plain.py     inserts into a table without trigger  own.py    the service's own producer
    pgqueuer.py, procrastinate.py, graphile.mjs, pgboss.mjs
    ordinary/                    the programs of the bench `ordinary`, which has commands of its own
    dbos.py                      jobs of many steps, for the bench `steps`
    flows.py, dbos_flows.py      workflows that wait, for the benches `workflows` and `answers`
    django_db.py                 django-tasks-db, for the bench `features`; django_*.py: its project

A peer is one program with five commands, run in the peer's own environment:

    setup URL                      creates its tables
    fill URL N [CALLS [WARM]]      N jobs by one bulk call, CALLS times over -> {"seconds": ...}; WARM jobs before
    single URL N                   N jobs, one commit each                   -> {"seconds": ...}
    produce URL N LEAST MOST       N jobs, a pause of LEAST-MOST ms before   -> {"called": [ns], "sent": [ns]}
    work URL CONCURRENCY MODE      {"ready": true}, waits for a line, works until it is killed; in mode `drain`
                                   {"done", "first", "last"} as it goes on, in mode `latency` {"n", "at"} per job

Times are nanoseconds of CLOCK_MONOTONIC, which all processes of a machine share. Jobs carry {"n": number, "note": text}
(../workload.py), and n identifies the job. Each peer uses the settings that its documentation recommends for
throughput. If these cost latency, the mode `latency` uses the settings for latency.

Always true: connections, preparation and imports are not timed. A peer's clock runs from the start of its first handler
to the start of its last. Its last acknowledgement is not counted. ../tools/starts.py times the service in the same way.
"""
