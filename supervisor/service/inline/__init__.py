"""Running a handler without a worker: for the tests of applications, for rehearsals, and for `supervisor try`."""
