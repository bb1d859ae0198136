#!/bin/sh
# Runs the demo, and the tests of crashes, drains and programs, on services from which all is taken away that macOS
# lacks (tests/support/without_linux). Further words go to pytest.
set -eu
cd "$(dirname "$0")/.."
export TEST_PORTABLE=1

NONE_SELECTED=5 # pytest's exit code. The further words may select tests of only one part.
status=$NONE_SELECTED
part() {
    code=0
    .venv/bin/python -m pytest "$@" || code=$?
    case $status in 0 | "$NONE_SELECTED") [ "$code" -eq "$NONE_SELECTED" ] || status=$code ;; esac
}

# These kills come faster than a spare is ready, and each replacement is timed. Other tests would slow its imports.
part -n 0 tests/process/test_kills.py "$@"

# Each worker imports the service anew, so these tests compute more than they wait: 3 processes fill 2 cores.
# What is left out is lost there (docs/reference/platforms.md): the programs of a supervisor that is killed with its workers.
part -n 3 --dist loadfile --no-loadscope-reorder \
    tests/process/test_drain.py tests/process/test_leases.py tests/process/test_poison.py \
    tests/process/test_subprocesses.py tests/process/test_restarts.py tests/process/test_suspects.py \
    tests/e2e/test_demo.py::test_the_demo_reports_the_right_figures \
    --deselect "tests/process/test_subprocesses.py::test_subprocesses_end_with_their_worker_unless_they_opt_out[pg${TEST_PG:-18}-all killed]" \
    "$@"
exit "$status"
