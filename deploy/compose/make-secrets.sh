#!/bin/sh
# Creates the missing secrets of compose.yaml. Each is a file, readable by the account that needs it and
# by that account's group. A container of yours that runs as another user reads database_url with `group_add: ["10001"]`.
#
#   /secrets/db_password          postgres reads it as root, before it becomes another user
#   /secrets/database_url         supervisor, migrate, dashboard
#   /secrets/dashboard_token      dashboard
#   /secrets/grafana_password     grafana
#
# The content of an existing secret never changes, because the database keeps its first password. To use your own
# secrets, put them into the volume before the first start, or set SECRETS_DIR to a directory that has them.
set -eu
umask 077
cd /secrets

word() { od -An -v -tx1 -N24 /dev/urandom | tr -d ' \n'; }

make() { # NAME UID: standard input becomes the file, if there is none
    if [ ! -s "$1" ]; then
        cat > "$1.new"
        chown "$2:$2" "$1.new"
        chmod 0440 "$1.new"
        mv "$1.new" "$1"
        echo "made $1"
    elif [ "$(stat -c '%u:%g:%a' "$1")" = "$2:$2:400" ]; then
        chmod 0440 "$1" # an existing file may not be readable by the group
    fi
}

word | make db_password 0
echo "postgresql://supervisor:$(cat db_password)@db:5432/supervisor" | make database_url 10001
word | make dashboard_token 10001
word | make grafana_password 472
chmod 0755 .
