# An aggregator and five workers on a private network, over mutual TLS.
# compose.yaml in the clone's root adds the dashboard. Used alone, with `-f`, this file publishes no port.
name: neurofed

x-process: &process
  restart: unless-stopped
  networks: [fleet]
  read_only: true
  tmpfs: ["/tmp:size=64m"] # large temporary files go to a volume: see docker/entrypoint.sh
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  pids_limit: 1024 # threads count, and libraries start some for each CPU of the host, whatever `cpus` says
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-server-image: &server-image
  image: ${NEUROFED_SERVER_IMAGE:-neurofed-server}
  extends:
    file: compose.worker-data.yaml
    service: image${NEUROFED_SERVER_IMAGE:+-named}

services:
  # Makes the certificates that are missing or due, hands each to whom it is for, and ends. It has the CA's key
  provision:
    <<: [*process, *server-image]
    command: [provision]
    restart: "no"
    healthcheck: {disable: true}
    environment:
      NEUROFED_WORKERS: "${NEUROFED_WORKERS:-5}"
      NEUROFED_HOSTS: "${NEUROFED_HOSTS:-} ${NEUROFED_PUBLIC_HOST:-}"
    volumes:
      - pki:/pki
      - runs:/runs:ro # has the certificates of invited boards, which it lists and revokes
      - aggregator-tls:/handout/aggregator
      - worker-tls:/handout/workers
      - operator-tls:/handout/operator
      - monitoring-tls:/handout/monitoring

  aggregator:
    <<: [*process, *server-image]
    extends:
      file: compose.worker-data.yaml
      service: aggregator${NEUROFED_TEST_DATA:+-with-data}${NEUROFED_VALIDATION_DATA:+-and-validation-that-needs-NEUROFED_TEST_DATA}
    # Only one service builds each image: parallel builds of one name can fail with "already exists"
    build: &build
      context: ..
      dockerfile: deploy/docker/Dockerfile
      target: server
      args:
        TORCH_BACKEND: ${NEUROFED_TORCH_BACKEND:-cpu}
        EXTRAS: ${NEUROFED_EXTRAS:-}
        PLUGINS: ${NEUROFED_PACKAGE:-}
    command: [server]
    depends_on:
      provision: {condition: service_completed_successfully}
    mem_limit: ${NEUROFED_SERVER_MEMORY:-2g}
    cpus: ${NEUROFED_SERVER_CPUS:-0} # its threads limit it. An engine refuses more CPUs than its host has
    stop_grace_period: 30s
    environment:
      - NEUROFED_DEPLOYMENT=compose
      - NEUROFED_SERVER_THREADS=${NEUROFED_SERVER_THREADS:-2}
      - NEUROFED_LOG_FORMAT=${NEUROFED_LOG_FORMAT:-text}
      - NEUROFED_SERVER_HTTP=0.0.0.0:8080
      - NEUROFED_HTTP_TOKEN_FILE=/tls/http/tokens
      - NEUROFED_PAGE=${NEUROFED_PAGE:-127.0.0.1:8080}
      # Passed on if they are set. Only the aggregator downloads pretrained networks.
      # A bare name would miss deploy/.env, and an empty value would replace the hub's default.
      - HF_ENDPOINT${HF_ENDPOINT:+=${HF_ENDPOINT:-}}
      - HF_TOKEN${HF_TOKEN:+=${HF_TOKEN:-}}
      - HF_HUB_OFFLINE${HF_HUB_OFFLINE:+=${HF_HUB_OFFLINE:-}}
      - HF_HUB_DISABLE_XET${HF_HUB_DISABLE_XET:+=${HF_HUB_DISABLE_XET:-}}
      - HF_HUB_DOWNLOAD_TIMEOUT${HF_HUB_DOWNLOAD_TIMEOUT:+=${HF_HUB_DOWNLOAD_TIMEOUT:-}}
      - HF_HUB_ETAG_TIMEOUT${HF_HUB_ETAG_TIMEOUT:+=${HF_HUB_ETAG_TIMEOUT:-}}
      - HTTP_PROXY${HTTP_PROXY:+=${HTTP_PROXY:-}}
      - HTTPS_PROXY${HTTPS_PROXY:+=${HTTPS_PROXY:-}}
      - NO_PROXY${NO_PROXY:+=${NO_PROXY:-}}
      - http_proxy${http_proxy:+=${http_proxy:-}}
      - https_proxy${https_proxy:+=${https_proxy:-}}
      - no_proxy${no_proxy:+=${no_proxy:-}}
    volumes:
      - runs:/runs
      - cache:/cache
      - aggregator-tls:/tls:ro

  # The replicas are worker-1 to worker-N, each with its own certificate and state: see docker/entrypoint.sh
  worker:
    <<: *process
    extends:
      file: compose.worker-data.yaml
      service: worker${NEUROFED_WORKER_DATA:+-with-data}
    image: ${NEUROFED_WORKER_IMAGE:-neurofed-worker}
    build:
      <<: *build
      target: worker
    command: [worker, --chip, "${NEUROFED_CHIP:-core20_28nm}"]
    depends_on:
      aggregator: {condition: service_healthy}
    deploy:
      replicas: ${NEUROFED_WORKERS:-5}
    mem_limit: ${NEUROFED_WORKER_MEMORY:-2g}
    cpus: ${NEUROFED_WORKER_CPUS:-1}
    environment:
      NEUROFED_DEPLOYMENT: compose
      NEUROFED_WORKER_JOIN_THREADS: "${NEUROFED_WORKER_THREADS:-}"
      NEUROFED_LOG_FORMAT: ${NEUROFED_LOG_FORMAT:-text}
      NEUROFED_WORKER_JOIN_SERVE: ${NEUROFED_WORKER_SERVE:-}
      NEUROFED_WORKER_JOIN_HOURS: ${NEUROFED_WORKER_HOURS:-}
      NEUROFED_WORKER_JOIN_PRIVACY_BUDGET: ${NEUROFED_WORKER_PRIVACY_BUDGET:-}
      NEUROFED_WORKER_JOIN_TRUST_AGGREGATOR: ${NEUROFED_WORKER_TRUST_AGGREGATOR:-}
      NEUROFED_ALLOW: ${NEUROFED_WORKER_ALLOW:-}
      NEUROFED_METRICS: 0.0.0.0:9051
      NEUROFED_CROSSOVER: "${NEUROFED_CROSSOVER:-}"
    volumes:
      - worker-state:/state # also takes the renewed certificate
      - worker-tls:/tls:ro

  # Commands for the aggregator, its runs and your files: docker compose run --rm cli submit|monitor|predict|report ...
  cli:
    <<: [*process, *server-image]
    extends:
      file: compose.worker-data.yaml
      service: cli${NEUROFED_FILES:+-with-files}
    profiles: [cli]
    restart: "no"
    command: [--help]
    healthcheck: {disable: true}
    environment:
      NEUROFED_DEPLOYMENT: compose
      HOME: /var/tmp
      TMPDIR: /var/tmp
      NEUROFED_WORKERS: "${NEUROFED_WORKERS:-5}"
      NEUROFED_TLS_DIR: /tls/operator
      NEUROFED_SUBMIT_ADDRESS: aggregator:9050
      NEUROFED_INVITE_ADDRESS: aggregator:9050
      NEUROFED_WORKERS_ADDRESS: aggregator:9050
      NEUROFED_RUNS_ADDRESS: aggregator:9050
      NEUROFED_MONITOR_ADDRESS: aggregator:9050
      NEUROFED_MODELS_ADDRESS: aggregator:9050
      NEUROFED_USE_ADDRESS: aggregator:9050
      NEUROFED_EVALUATE_ADDRESS: aggregator:9050
      NEUROFED_STOP_ADDRESS: aggregator:9050
      NEUROFED_PAUSE_ADDRESS: aggregator:9050
      NEUROFED_RESUME_ADDRESS: aggregator:9050
      NEUROFED_PREDICT_OUT: /runs
      NEUROFED_EVALUATE_OUT: /runs
      NEUROFED_CAPTION_OUT: /runs
      NEUROFED_UPSCALE_OUT: /runs
      NEUROFED_REPORT_OUT: /runs
      NEUROFED_COMPARE_OUT: /runs
      NEUROFED_EXPORT_OUT: /runs
    volumes:
      - operator-tls:/tls:ro
      - runs:/runs
      - /var/tmp # `--rm` removes it

  # Writes an archive of the volumes, with all keys, to the standard output. `backup restore` reads one
  backup:
    <<: [*process, *server-image]
    profiles: [backup]
    restart: "no"
    command: [backup]
    healthcheck: {disable: true}
    networks: []
    network_mode: none
    logging: {driver: none} # else the engine's log would have a copy
    volumes:
      - pki:/pki
      - runs:/runs
      - worker-state:/state
      - camera:/camera

  # Profile monitoring: numbers and their history at NEUROFED_PROMETHEUS, charts of them at NEUROFED_GRAFANA
  prometheus:
    profiles: [monitoring]
    image: ${NEUROFED_PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    command: [--config.file=/etc/neurofed/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=15d]
    depends_on:
      aggregator: {condition: service_healthy}
    restart: unless-stopped
    networks: [fleet, front]
    ports:
      - "${NEUROFED_PROMETHEUS:-127.0.0.1:9090}:9090"
      - "${NEUROFED_GRAFANA:-127.0.0.1:3000}:3000"
    mem_limit: 512m
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - ./compose/prometheus.yml:/etc/neurofed/prometheus.yml:ro,z
      - ./monitoring:/etc/neurofed/monitoring:ro,z
      - ../server/web/alerts.yml:/etc/neurofed/alerts.yml:ro,z
      - monitoring-tls:/etc/neurofed/tls:ro
      - prometheus-data:/prometheus

  # Shares Prometheus's network, so the data source that is provisioned, at the loopback interface, is the right one
  grafana:
    profiles: [monitoring]
    image: ${NEUROFED_GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    depends_on: [prometheus]
    restart: unless-stopped
    network_mode: service:prometheus
    mem_limit: 512m
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    volumes:
      - ./monitoring/grafana/provisioning:/etc/grafana/provisioning:ro,z
      - ./monitoring/grafana/dashboards:/etc/grafana/dashboards:ro,z
      - grafana-data:/var/lib/grafana

  # Posts alerts to NEUROFED_ALERT_WEBHOOK. It shares Prometheus's network too, and publishes no port
  alertmanager:
    profiles: [monitoring]
    image: ${NEUROFED_ALERTMANAGER_IMAGE:-prom/alertmanager:v0.28.1}
    entrypoint: [sh, /etc/neurofed/alertmanager.sh]
    command: [alertmanager, --web.listen-address=127.0.0.1:9093, --storage.path=/alertmanager]
    depends_on: [prometheus]
    restart: unless-stopped
    network_mode: service:prometheus
    mem_limit: 128m
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      NEUROFED_ALERT_WEBHOOK: ${NEUROFED_ALERT_WEBHOOK:-}
    volumes:
      - ./monitoring/alertmanager.sh:/etc/neurofed/alertmanager.sh:ro,z

networks:
  fleet:
    driver: bridge
    internal: true
  front: {}

volumes:
  pki:
  aggregator-tls:
  worker-tls:
  operator-tls:
  monitoring-tls:
  runs:
  cache:
  worker-state:
  camera:
  prometheus-data:
  grafana-data:
