"""`supervisor demo`: runs 500 jobs on the real service, and checks the figures.

    main.py             runs the demo: creates the schema, starts the service, runs five stages, shows the report
    stages.py           the stages, with the figures that each expects; stage 4 is in crashes.py
    setup.py            sizes and settings, and functions that wait for a condition
    service_process.py  runs the service as a subprocess and reads its log
    figures.py          the expected and the measured figures
    screen.py           shows the progress and the report

Always true: the figures of jobs come from the database and from the handlers' own count, never from the service's log.
The demo removes everything that it creates.
"""
