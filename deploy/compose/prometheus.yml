# For the profile `monitoring` of deploy/compose.yaml: the aggregator's numbers, over TLS and with a viewer's token, and
# those of each worker, over TLS and with a viewer's certificate.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - /etc/neurofed/monitoring/rules.yml
  - /etc/neurofed/alerts.yml

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: neurofed
    scheme: https
    tls_config: {ca_file: /etc/neurofed/tls/ca.crt}
    authorization: {credentials_file: /etc/neurofed/tls/viewer-token}
    static_configs:
      - targets: ["aggregator:8080"]

  - job_name: neurofed-worker
    scheme: https
    tls_config:
      cert_file: /etc/neurofed/tls/tls.crt
      key_file: /etc/neurofed/tls/tls.key
      # Workers' certificates say who they are by role and name, not by host; the network is private
      insecure_skip_verify: true
    dns_sd_configs: # all replicas
      - {names: [worker], type: A, port: 9051, refresh_interval: 15s}
