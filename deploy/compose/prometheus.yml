# Prometheus of compose.yaml: every replica of the service and of the relay, found by their names.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - /etc/prometheus/rules/*.rules.yml

scrape_configs:
  - job_name: supervisor
    dns_sd_configs:
      - names: [supervisor]
        type: A
        port: 9090
        refresh_interval: 5s
  # Relays run only with the profile `broker`.
  - job_name: supervisor-relay
    dns_sd_configs:
      - names: [relay]
        type: A
        port: 9090
        refresh_interval: 5s
