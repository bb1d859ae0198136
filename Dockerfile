# The image of the service.
#
#   docker build -t pg-supervisor .                              the service with the handlers/ of this folder
#   docker build --build-context project=../shop -t shop-jobs .  with the handlers/ and the requirements.txt of ../shop
#   docker build --target runtime -t pg-supervisor:runtime .     without any: derive from it, or mount them
#
# EXTRAS        extras of pyproject.toml to install, comma separated.
# PIP_INDEX_URL where pip finds packages, if not in its default index. An address with a password does not
#               belong in an argument: give the build a secret, --secret id=pip.conf,src=$HOME/.config/pip/pip.conf
#
# How to add your own handlers: docs/kubernetes.md.

FROM python:3.15-slim AS build
ARG EXTRAS="dashboard,nats,webhook"
ARG PIP_INDEX_URL
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_NO_INPUT=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /src
RUN python -m venv --without-pip /opt/supervisor
# Dependencies come first, so that a change of the code alone does not install them again. Nothing is compiled.
COPY pyproject.toml constraints.txt ./
COPY scripts/requirements.py scripts/
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf,required=false \
    python scripts/requirements.py "$EXTRAS" > requirements.txt \
    && python -m pip --python /opt/supervisor/bin/python install --quiet --only-binary :all: \
       --constraint constraints.txt --requirement requirements.txt
# Your requirements cannot change these packages. They may have any version of others, including our test tools.
RUN python -m pip --python /opt/supervisor/bin/python freeze > /opt/supervisor/constraints.txt
COPY CHANGELOG.md CONTRIBUTING.md README.md SECURITY.md LICENSE ./
COPY docs/ docs/
# For `supervisor demo`, unless you have removed it.
COPY handlers/lab.p[y] handlers/
COPY supervisor/ supervisor/
COPY pg_supervisor/ pg_supervisor/
COPY deploy/docker/livez.py deploy/docker/
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf,required=false \
    mkdir -p handlers \
    && python -m pip --python /opt/supervisor/bin/python install --quiet --no-deps . \
    && echo "$EXTRAS" > /opt/supervisor/image-extras \
    && cp deploy/docker/livez.py /opt/supervisor/

FROM python:3.15-slim AS runtime
ARG VERSION=0.12.0
ARG REVISION=""
LABEL org.opencontainers.image.title="pg-supervisor" \
      org.opencontainers.image.description="Background jobs in PostgreSQL: jobs commit with your data, a supervisor runs them." \
      org.opencontainers.image.licenses="MIT" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
RUN groupadd --gid 10001 supervisor \
    && useradd --uid 10001 --gid 10001 --home-dir /app --no-create-home --shell /usr/sbin/nologin supervisor \
    && install --directory --owner 10001 --group 10001 --mode 0700 /run/supervisor
COPY --from=build /opt/supervisor /opt/supervisor
# The health endpoints must be reachable from outside the container. The bytecode is already compiled, and the service
# writes only to the run directory and /tmp, so the root filesystem may be read-only.
ENV PATH="/opt/supervisor/bin:$PATH" \
    PYTHONDONTWRITEBYTECODE=1 \
    SUPERVISOR_HEALTH_HOST=0.0.0.0 \
    SUPERVISOR_RUN_DIR=/run/supervisor
WORKDIR /app
# A number, so that Kubernetes can see that it is not root.
USER 10001:10001
EXPOSE 9090 9180
# The container is healthy once it has been ready. The start period allows for a slow import of the handlers.
HEALTHCHECK --interval=10s --timeout=5s --start-period=120s --start-interval=2s --retries=3 \
    CMD ["/opt/supervisor/bin/python", "-IS", "/opt/supervisor/livez.py"]
# No shell in between: the parent is process 1, gets SIGTERM itself and reaps processes that handlers leave behind.
# The kernel would drop a SIGTERM that reaches process 1 while Python starts. Blocked, it waits for the handler.
ENTRYPOINT ["env", "--block-signal=TERM", "supervisor"]
CMD ["run"]

# The folder with your jobs. Choose another one with --build-context, or with PROJECT in compose.yaml's .env.
FROM scratch AS project
COPY handlers/ /handlers/

FROM runtime AS service
ARG PIP_INDEX_URL
# requirements.txt is optional.
COPY --from=project requirements.tx[t] ./
USER 0
RUN --mount=type=secret,id=pip.conf,target=/etc/pip.conf,required=false \
    if [ -f requirements.txt ]; then \
        /usr/local/bin/pip --python /opt/supervisor/bin/python install --quiet --no-cache-dir \
            --constraint /opt/supervisor/constraints.txt --requirement requirements.txt; \
    fi
USER 10001:10001
COPY --from=project handlers/ handlers/
