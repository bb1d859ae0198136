# Runs PostgreSQL, supervisors and the dashboard:
#
#   docker compose up --build --wait
#   docker compose exec supervisor supervisor enqueue email '{"n": 1}'
#   docker compose exec supervisor supervisor status
#   docker compose exec dashboard cat /run/secrets/dashboard_token        then open http://127.0.0.1:9180
#   docker compose --profile monitoring up --build --wait                 Prometheus and Grafana too
#   docker compose --profile broker up --build --wait                     NATS JetStream, and a relay to it
#   docker compose stop                                                   graceful shutdown (drain)
#
# To deploy new code, first check it against the waiting jobs. The check is a separate command, because `up` stops the
# old supervisors before it starts any dependency of the new ones. Set IMAGE in .env to a new tag, so
# that the old image stays available for a rollback. Then run:
#
#   docker compose build &&
#   docker compose run --rm --no-deps supervisor check --if-migrated --fail-on problem &&
#   docker compose up --wait
#
# Add --import-network to the check if your code needs the network at import (docs/changing-workflows.md).
#
# .env.example lists the settings. Put your handlers in handlers/, which is built into the image. With PROJECT=../shop,
# the image gets the handlers/ of that project, and its requirements.txt is installed.
# To reach PostgreSQL and /metrics from the host, add deploy/compose/ports.yaml.
# On the first start, deploy/compose/make-secrets.sh generates the passwords and stores them in the volume `secrets`.
#
# Always true: the stop grace period is longer than a drain can take (tests/deploy checks this), and ports are
# published only on loopback.

name: pg-supervisor

x-service: &service
  image: ${IMAGE:-pg-supervisor:local}
  build:
    context: .
    additional_contexts:
      project: ${PROJECT:-.}
    args:
      EXTRAS: ${EXTRAS:-dashboard,nats,webhook}
      PIP_INDEX_URL:
  restart: unless-stopped
  read_only: true
  tmpfs:
    - /tmp:size=64m
    - /run/supervisor:size=64m,uid=10001,gid=10001,mode=0700
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: &logging
    driver: json-file
    options: {max-size: 10m, max-file: "5"}

x-settings: &settings
  SUPERVISOR_DATABASE_URL_FILE: /run/secrets/database_url
  SUPERVISOR_LOG_FORMAT: json
  SUPERVISOR_SCHEMA: ${SUPERVISOR_SCHEMA:-supervisor}

services:
  secrets:
    image: postgres:18
    entrypoint: [sh, /make-secrets.sh]
    command: []
    restart: on-failure
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    volumes:
      - ./deploy/compose/make-secrets.sh:/make-secrets.sh:ro
      - ${SECRETS_DIR:-secrets}:/secrets

  db:
    image: postgres:18  # a newer major version cannot open the data in your volume without pg_upgrade
    # The queue's tables need frequent vacuums: docs/postgresql.md. The supervisor's role and schema share a name, so
    # the search path puts "$$user" second. Your own tables are then created in `public`, not in the queue's schema. If
    # you already have tables in that schema, `migrate` keeps it first in the search path.
    command:
      - postgres
      - -cmax_connections=${MAX_CONNECTIONS:-100}
      - -cautovacuum_naptime=10s
      - -csearch_path=public, "$$user"
    restart: unless-stopped
    # Time for its clients to disconnect, and for a checkpoint.
    stop_grace_period: 60s
    shm_size: 256m
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    environment:
      POSTGRES_USER: supervisor
      POSTGRES_DB: supervisor
      POSTGRES_PASSWORD_FILE: /run/secrets/db_password
    volumes:
      - db:/var/lib/postgresql
      - ${SECRETS_DIR:-secrets}:/run/secrets:ro
    healthcheck:
      # Check over TCP: while it initializes the database, the server accepts only Unix socket connections.
      test: [CMD, pg_isready, --quiet, --host=127.0.0.1, --username=supervisor, --dbname=supervisor]
      interval: 10s
      timeout: 5s
      retries: 6
      start_period: 60s
      start_interval: 1s
    depends_on:
      secrets: {condition: service_completed_successfully}

  migrate:
    <<: *service
    command: [migrate]
    restart: on-failure
    healthcheck: {disable: true}
    environment: *settings
    volumes: ["${SECRETS_DIR:-secrets}:/run/secrets:ro"]
    depends_on:
      db: {condition: service_healthy}

  supervisor:
    <<: *service
    deploy:
      replicas: ${REPLICAS:-2}
      resources:
        limits:
          memory: ${MEMORY:-1g}
    # How long Docker waits before it kills the container. SUPERVISOR_TERMINATION_GRACE_S must be the same.
    stop_grace_period: ${SUPERVISOR_TERMINATION_GRACE_S:-45}s
    environment:
      <<: *settings
      # A fixed number instead of one worker per CPU, because every worker of every replica needs several connections.
      SUPERVISOR_PROCESSES: ${SUPERVISOR_PROCESSES:-2}
      SUPERVISOR_TERMINATION_GRACE_S: ${SUPERVISOR_TERMINATION_GRACE_S:-45}
      SUPERVISOR_DRAIN_TIMEOUT_S: ${SUPERVISOR_DRAIN_TIMEOUT_S:-25}
    env_file:
      - path: .env
        required: false
    volumes: ["${SECRETS_DIR:-secrets}:/run/secrets:ro"]
    depends_on:
      # restart: if `up` also recreates the database container, the supervisors are stopped first, because they need
      # the database to drain.
      db: {condition: service_healthy, restart: true}
      migrate: {condition: service_completed_successfully}

  dashboard:
    <<: *service
    command: [dashboard]
    stop_grace_period: 10s
    environment:
      <<: *settings
      SUPERVISOR_DASHBOARD_HOST: 0.0.0.0
      SUPERVISOR_DASHBOARD_PORT: "9180"
      SUPERVISOR_DASHBOARD_TOKEN_FILE: /run/secrets/dashboard_token
      # The rest of .env is not passed to the dashboard, because it may contain keys and your handlers' secrets.
      SUPERVISOR_DASHBOARD_READ_ONLY: ${SUPERVISOR_DASHBOARD_READ_ONLY:-false}
    healthcheck:
      test: [CMD, python, -IS, /opt/supervisor/livez.py, "9180", /login]
      interval: 10s
      timeout: 5s
      retries: 3
      start_period: 30s
      start_interval: 1s
    ports: ["127.0.0.1:${DASHBOARD_PORT:-9180}:9180"]
    volumes: ["${SECRETS_DIR:-secrets}:/run/secrets:ro"]
    depends_on:
      migrate: {condition: service_completed_successfully}

  nats:
    image: nats:2.14
    profiles: [broker]
    command: [--jetstream, --store_dir=/data]
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    volumes: ["nats:/data"]

  # Create the streams yourself: nats stream add ORDERS --subjects 'orders.>' (docs/outbox.md). To turn events into
  # jobs, set SUPERVISOR_CONSUME_URL, SUPERVISOR_CONSUME and SUPERVISOR_CONSUMER in .env. The supervisors consume the events.
  relay:
    <<: *service
    profiles: [broker]
    command: [relay, --url, "nats://nats:4222"]
    stop_grace_period: ${SUPERVISOR_TERMINATION_GRACE_S:-45}s
    environment:
      <<: *settings
      SUPERVISOR_DRAIN_TIMEOUT_S: ${SUPERVISOR_DRAIN_TIMEOUT_S:-25}
    env_file:
      - path: .env
        required: false
    volumes: ["${SECRETS_DIR:-secrets}:/run/secrets:ro"]
    depends_on:
      db: {condition: service_healthy, restart: true}
      migrate: {condition: service_completed_successfully}
      nats: {condition: service_started}

  prometheus:
    image: prom/prometheus:v3.14.0
    profiles: [monitoring]
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.time=${METRICS_RETENTION:-15d}
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9190}:9090"]
    volumes:
      - ./deploy/compose/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./deploy/prometheus:/etc/prometheus/rules:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:13.2.0
    profiles: [monitoring]
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging: *logging
    environment:
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/grafana_password
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_USERS_ALLOW_SIGN_UP: "false"
    ports: ["127.0.0.1:${GRAFANA_PORT:-9130}:3000"]
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
      - ${SECRETS_DIR:-secrets}:/run/secrets:ro
    depends_on:
      secrets: {condition: service_completed_successfully}
      prometheus: {condition: service_started}

volumes:
  db:
  secrets:
  nats:
  prometheus:
  grafana:
