# Stands in for nats where no registry can be reached: Debian's program, the official image's place and start.
ARG PYTHON=python:3.15-slim
FROM ${PYTHON}
COPY deb/usr/sbin/nats-server /nats-server
EXPOSE 4222 8222 6222
ENTRYPOINT ["/nats-server"]
