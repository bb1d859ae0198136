#!/bin/sh
# Runs make targets on another version of Python, in a temporary copy of this checkout.
#
#   scripts/on-python.sh 3.15 demo test
set -eu
version=${1:?usage: scripts/on-python.sh VERSION TARGET...}
shift
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 711 "$work" # the account of the database server must reach its programs

python=python$version
if ! "$python" -c 'import ensurepip' 2> /dev/null; then
    sh scripts/image-python.sh "$work/python" "$version"
    python=$work/python/bin/python3
fi
mkdir "$work/copy"
git ls-files -z --cached --others --exclude-standard |
    tar --create --null --ignore-failed-read --files-from - | tar --extract --directory "$work/copy"
make -C "$work/copy" PYTHON="$python" "$@"
