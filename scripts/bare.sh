#!/bin/sh
# Runs a command as an ordinary user would on a Debian with only Python 3.15, make and git. Run it as root.
#
#   scripts/bare.sh PLACE make test
#
# The command runs as the user `nobody` in PLACE/clone: a clone with the files of this checkout as they are now.
# A later call with the same PLACE updates the files and keeps .venv. All other programs are hidden by mounts that only
# this command sees, so the machine is not changed. Python (PYTHON, or python3.15) must be in a place that every user
# can read, and not among the hidden programs.
set -eu
[ $# -ge 2 ] || { echo "usage: scripts/bare.sh PLACE COMMAND..." >&2; exit 2; }
[ "$(id -u)" -eq 0 ] || { echo "scripts/bare.sh: only root can hide programs and become another user" >&2; exit 2; }
mkdir -p "$1"
place=$(cd "$1" && pwd)
shift
cd "$(dirname "$0")/.."

if [ ! -d "$place/clone" ]; then
    chmod 755 "$place"
    mkdir -p "$place/home" "$place/bin" "$place/sbin"
    # The packages that every Debian has, make and git.
    kept=$(dpkg-query --show --showformat '${db:Status-Status} ${Essential} ${Package}\n' |
        awk '$1 == "installed" && ($2 == "yes" || $NF ~ /^(make|git|mawk)$/) { print $NF }')
    dpkg-query --listfiles $kept | grep -E '^(/usr)?/s?bin/.' | while read -r program; do
        cp -a "$program" "$place/$(basename "$(dirname "$program")")/"
    done
    ln -s mawk "$place/bin/awk"
    python=$("${PYTHON:-python3.15}" -c 'import os, sys; print(os.path.realpath(sys.executable))')
    ln -s "$python" "$place/bin/python3"
    git clone --quiet --no-hardlinks --no-checkout . "$place/clone"
    git -C "$place/clone" reset --quiet
fi
if [ -f "$place/files" ]; then (cd "$place/clone" && xargs -0 rm -f < "$place/files"); fi  # some may be gone here
git ls-files -z --cached --others --exclude-standard > "$place/files"
tar --create --null --ignore-failed-read --files-from "$place/files" | tar --extract --directory "$place/clone"
chown -R nobody: "$place/clone" "$place/home"

cd "$place/clone"
exec unshare --mount sh -ec '
    place=$0
    for hidden in /usr/local/bin /usr/local/sbin /usr/lib/postgresql /usr/lib/rabbitmq /usr/lib/erlang /usr/lib/jvm \
        /usr/lib/chromium /usr/lib/systemd /usr/lib/*/faketime /var/lib/pg-supervisor-engine; do
        if [ -d "$hidden" ]; then mount -t tmpfs -o mode=755 hidden "$hidden"; fi
    done
    mount --bind "$place/sbin" /usr/sbin
    mount --bind "$place/bin" /usr/bin
    exec setpriv --reuid nobody --regid nogroup --clear-groups \
        env -u CI -u PYTHON -u VIRTUAL_ENV -u XDG_RUNTIME_DIR HOME="$place/home" USER=nobody LOGNAME=nobody PATH=/usr/bin:/bin "$@"
' "$place" "$@"
