# Four Citus servers for `make citus`. They have no passwords and keep no data.
#
#   docker compose -f deploy/compose/citus.yaml up --wait
#   export TEST_CITUS_URLS="$(printf 'postgresql://postgres@127.0.0.1:%s/postgres ' 9700 9701 9702 9703)"
#   make citus
#
# The servers share one network, so each has the same address for the others as for this machine.
# This file has not been run: the tests ran on Citus 13.2.2 built from source, with these ports and settings.

name: pg-supervisor-citus

x-server: &server
  image: citusdata/citus:13.2.0  # the version that the tests ran on
  command: [postgres, -c, "shared_preload_libraries=citus,pg_stat_statements", -c, citus.enable_statistics_collection=off]
  healthcheck:
    test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres]
    interval: 1s
    retries: 60

x-node: &node
  <<: *server
  network_mode: service:coordinator

services:
  coordinator:
    <<: *server
    environment: {POSTGRES_HOST_AUTH_METHOD: trust, PGPORT: "9700"}
    ports: ["127.0.0.1:9700-9703:9700-9703"]
  node1:
    <<: *node
    environment: {POSTGRES_HOST_AUTH_METHOD: trust, PGPORT: "9701"}
  node2:
    <<: *node
    environment: {POSTGRES_HOST_AUTH_METHOD: trust, PGPORT: "9702"}
  node3:
    <<: *node
    environment: {POSTGRES_HOST_AUTH_METHOD: trust, PGPORT: "9703"}
