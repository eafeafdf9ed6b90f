# What compose.camera.yaml adds. Not a file for `--file`.
services:
  provision:
    environment:
      NEUROFED_NAMED_WORKERS: camera

  # Unlike the replicas, it reaches other machines. So it gets neither their data nor their state.
  camera:
    extends:
      file: compose.worker-data.yaml
      service: image${NEUROFED_SERVER_IMAGE:+-named}
    image: ${NEUROFED_SERVER_IMAGE:-neurofed-server} # it has all that a worker needs, also if the replicas use a GPU
    command: [camera, --chip, "${NEUROFED_CHIP:-core20_28nm}"]
    depends_on:
      aggregator: {condition: service_healthy}
    restart: unless-stopped
    networks: [fleet, front]
    ports:
      - "${NEUROFED_CAMERA_PAGE:-127.0.0.1:8081}:8080"
      - "${NEUROFED_CAMERA_SERVE:-127.0.0.1:8070}:8070"
    read_only: true
    tmpfs: ["/tmp:size=64m"]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    pids_limit: 1024
    mem_limit: ${NEUROFED_WORKER_MEMORY:-2g}
    cpus: ${NEUROFED_WORKER_CPUS:-1}
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
    environment:
      NEUROFED_DEPLOYMENT: compose
      NEUROFED_WORKER_NAME: camera
      NEUROFED_DATA_NAME: ${NEUROFED_WORKER_DATA_NAME:-own}
      NEUROFED_PAGE: ${NEUROFED_CAMERA_PAGE:-127.0.0.1:8081}
      NEUROFED_WORKER_JOIN_CAMERA: ${NEUROFED_CAMERA:-}
      NEUROFED_WORKER_JOIN_WINDOW_S: ${NEUROFED_CAMERA_WINDOW:-}
      NEUROFED_WORKER_JOIN_THREADS: "${NEUROFED_WORKER_THREADS:-}"
      NEUROFED_WORKER_JOIN_HOURS: ${NEUROFED_WORKER_HOURS:-}
      NEUROFED_WORKER_JOIN_PRIVACY_BUDGET: ${NEUROFED_WORKER_PRIVACY_BUDGET:-}
      NEUROFED_WORKER_JOIN_TRUST_AGGREGATOR: ${NEUROFED_WORKER_TRUST_AGGREGATOR:-}
      NEUROFED_LOG_FORMAT: ${NEUROFED_LOG_FORMAT:-text}
      NEUROFED_CROSSOVER: "${NEUROFED_CROSSOVER:-}"
    volumes:
      - camera:/state
      - worker-tls:/tls:ro
