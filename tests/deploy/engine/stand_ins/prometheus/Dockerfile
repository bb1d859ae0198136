# Stands in for prom/prometheus where no registry can be reached: Debian's program, the official image's places.
ARG PYTHON=python:3.15-slim
FROM ${PYTHON}
COPY deb/usr/bin/prometheus /bin/
RUN install --directory --owner 65534 --group 65534 /prometheus
USER 65534
WORKDIR /prometheus
EXPOSE 9090
VOLUME /prometheus
ENTRYPOINT ["/bin/prometheus"]
CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
