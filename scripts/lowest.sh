#!/bin/sh
# Installs the lowest releases that pyproject.toml allows into a fresh environment, and runs jobs with them.
set -eu
cd "$(dirname "$0")/.."
extras=dashboard,embedded,encryption,kafka,nats,otel,pydantic-ai,rabbitmq,sentry,webhook
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
.venv/bin/python scripts/lowest.py "$extras" > "$work/lowest.txt"
.venv/bin/uv venv --quiet --no-project --python .venv/bin/python "$work/venv"
.venv/bin/uv pip install --quiet --python "$work/venv" --constraint "$work/lowest.txt" --reinstall-package pg-supervisor ".[$extras]"
"$work/venv/bin/python" scripts/smoke.py
