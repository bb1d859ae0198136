#!/bin/sh
# Installs the programs without which some tests are skipped. `make test-tools` and CI run this.
#
#   scripts/test-tools.sh            Debian's packages (through sudo, unless you are root), then the downloads
#   scripts/test-tools.sh packages   only Debian's packages
#
# WITHOUT_RELEASE_TOOLS=1 leaves out Debezium and the Docker engine, which only `make verify` needs.
# What is there already is left alone. What cannot be installed does not stop the rest; it is named at the end.
set -eu
cd "$(dirname "$0")/.."

PACKAGES="ca-certificates make mount openssl passwd procps git postgresql-15 pgbouncer faketime
    chromium chromium-driver chromium-headless-shell fonts-dejavu-core default-jdk-headless prometheus nats-server
    rabbitmq-server redis-server runsc systemd tini gcc libc6-dev"
POLICY=/usr/sbin/policy-rc.d

absent() {
    for package in $PACKAGES; do
        [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2> /dev/null)" = installed ] || echo "$package"
    done
}

install_packages() (
    # The tests start their own servers: Debian must not start one beside them.
    if [ ! -e "$POLICY" ]; then
        trap 'rm -f "$POLICY"' EXIT
        trap 'exit 1' INT TERM
        printf '#!/bin/sh\nexit 101\n' > "$POLICY"
        chmod 755 "$POLICY"
    fi
    apt-get update -q
    offered=
    for package in $(absent); do  # one unknown name would stop the installation of all
        if apt-get install --simulate "$package" > /dev/null 2>&1; then offered="$offered $package"; fi
    done
    DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends $offered
)

packages() {
    [ -n "$(absent)" ] || return 0
    if ! command -v apt-get > /dev/null; then
        echo "This system has no apt-get. Install what Debian calls:" $PACKAGES >&2
    elif [ "$(id -u)" -eq 0 ]; then
        install_packages
    elif command -v sudo > /dev/null; then
        sudo sh scripts/test-tools.sh packages
    else
        echo "Only root can install packages, and there is no sudo. As root, run: sh $PWD/scripts/test-tools.sh packages" >&2
    fi
    [ -z "$(absent)" ]
}

lacking=
packages || lacking="the packages $(absent | xargs);"
if [ "${1:-}" != packages ]; then
    sh scripts/venv.sh dev
    make deploy-tools || lacking="$lacking the tools of make deploy-tools;"
fi
if [ "${1:-}" != packages ] && [ -z "${WITHOUT_RELEASE_TOOLS:-}" ]; then
    make debezium-download || lacking="$lacking Debezium;"
    if [ "$(id -u)" -eq 0 ]; then  # only root can start an engine
        .venv/bin/python -m tests.deploy.engine images || lacking="$lacking a Docker engine;"
    fi
fi
if [ -n "$lacking" ]; then
    echo "Not installed (the causes are above):" $lacking "their tests are still skipped." >&2
    exit 1
fi
