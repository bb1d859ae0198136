#!/bin/sh
# Makes .venv hold this checkout and what it needs, from nothing if need be.
#
#   scripts/venv.sh run     the service, its dashboard, the embedded PostgreSQL, the examples
#   scripts/venv.sh dev     the same, and the tools for tests and checks
#
# Cheap when nothing changed: .venv/.installed-<what> holds the key of the last
# installation (project files, place, interpreter), and an equal key ends it here.
set -eu
what=${1:?usage: scripts/venv.sh run|dev}
cd "$(dirname "$0")/.."

case $what in
    run) target='.[dashboard,embedded,webhook]' ;;
    dev) target='.[dev]' ;;
    *) echo "scripts/venv.sh: unknown set '$what': use run or dev" >&2; exit 2 ;;
esac

key() {
    { pwd; .venv/bin/python -VV; cat pyproject.toml constraints.txt scripts/venv.sh; } 2>/dev/null | cksum
}

installed() {
    # What 'dev' installs contains what 'run' needs.
    for stamp in ".venv/.installed-$what" .venv/.installed-dev; do
        if [ -f "$stamp" ] && [ "$(cat "$stamp")" = "$(key)" ]; then return 0; fi
    done
    return 1
}

candidates=${PYTHON:-python3.15 python3}
new_enough='import sys; sys.exit(sys.version_info < (3, 15))'

# A name on the path proves nothing (version managers put failing shims there): run it.
# Its real path is used, because a version manager's link is in a private home, where other accounts cannot follow it.
pick_python() {
    for candidate in $candidates; do
        if "$candidate" -c "import venv, ensurepip; $new_enough" >/dev/null 2>&1; then
            "$candidate" -c 'import os, sys; print(os.path.realpath(sys.executable))'
            return 0
        fi
    done
    return 1
}

explain_missing() {
    for candidate in $candidates; do
        if "$candidate" -c "$new_enough" >/dev/null 2>&1; then
            version=$("$candidate" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
            echo "$candidate (Python $version) has no venv/ensurepip module. On Debian or Ubuntu:" \
                 "apt install python$version-venv; then run make again." >&2
            return
        fi
    done
    found=$(python3 --version 2>/dev/null || echo "nothing that runs")
    echo "Python 3.15 or newer is needed; tried $candidates (python3 is $found). Install it, for example with" \
         "'uv python install 3.15', or name an interpreter: make PYTHON=/path/to/python3.15 ..." >&2
}

if [ -x .venv/bin/python ] && .venv/bin/python -c "import pip; $new_enough" >/dev/null 2>&1; then
    if installed; then exit 0; fi
else
    if ! python=$(pick_python); then
        explain_missing
        exit 1
    fi
    echo "Making .venv with $("$python" --version)" >&2
    rm -rf .venv
    "$python" -m venv .venv
fi

echo "Installing $target into .venv (once; again only when pyproject.toml or constraints.txt change)" >&2
PIP_ROOT_USER_ACTION=ignore PIP_DISABLE_PIP_VERSION_CHECK=1 \
    .venv/bin/python -m pip install --quiet --no-input --constraint constraints.txt --editable "$target"
key > ".venv/.installed-$what"
