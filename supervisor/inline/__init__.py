"""Running a handler without a worker: for the tests of applications, and for rehearsals."""
