# Scrapes one aggregator and, where they serve numbers of their own, its workers.
# Try it: neurofed server --http 127.0.0.1:8080, then prometheus --config.file deploy/monitoring/prometheus.yml
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - rules.yml
  - alerts.yml

# Start it with alertmanager.sh. Without it, Prometheus only shows the alerts
alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: neurofed
    static_configs:
      - targets: ["127.0.0.1:8080"]
    # A Prometheus that runs as another user than the aggregator needs a token.
    # With --http-token-file, and a certificate that `neurofed provision` made:
    # scheme: https
    # tls_config: {ca_file: /etc/neurofed/ca.crt}
    # authorization: {credentials_file: /etc/neurofed/viewer-token}

  - job_name: neurofed-worker
    static_configs:
      - targets: [] # HOST:PORT of each `neurofed worker join --metrics HOST:PORT`
    # Off the loopback interface a worker shows its numbers to certificates of its own authority only. Its own
    # certificate may not be a server's, so that no worker can pass for the aggregator; Prometheus cannot verify it:
    # scheme: https
    # tls_config: {insecure_skip_verify: true, cert_file: /etc/neurofed/tls.crt, key_file: /etc/neurofed/tls.key}
