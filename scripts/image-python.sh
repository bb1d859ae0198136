#!/bin/sh
# Installs the version of Python that the Dockerfile uses, or VERSION, as FOLDER/bin/python3, from conda-forge.
#
#   scripts/image-python.sh FOLDER [VERSION]
#
# Every user who can enter FOLDER can run it. The interpreters of a version manager are usually in a private home.
set -eu
folder=${1:?usage: scripts/image-python.sh FOLDER [VERSION]}
version=${2:-}
[ -n "$version" ] || version=$(sed -n 's/^FROM python:\([0-9][0-9.]*\).* AS runtime$/\1/p' "$(dirname "$0")/../Dockerfile")
[ -n "$version" ] || { echo "scripts/image-python.sh: the Dockerfile has no 'FROM python:... AS runtime'" >&2; exit 1; }
[ ! -e "$folder" ] || { echo "scripts/image-python.sh: $folder exists already: name a new folder" >&2; exit 1; }
if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
    echo "scripts/image-python.sh: install micromamba, which fetches Python $version" >&2
    exit 1
fi

umask 022
for attempt in 1 2 3; do
    if "$conda" create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "python=$version"; then
        exec "$folder/bin/python3" -VV
    fi
    echo "scripts/image-python.sh: attempt $attempt of 3 to fetch Python $version failed" >&2
    rm -rf "$folder"
    sleep 5
done
exit 1
