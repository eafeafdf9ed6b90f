# What compose.yaml in the clone's root adds: the aggregator reaches outside, and its dashboard is on the host's loopback.
# With NEUROFED_PUBLIC_HOST, boards reach it too.
services:
  aggregator:
    extends:
      file: compose.worker-data.yaml
      service: aggregator${NEUROFED_PUBLIC_HOST:+-for-boards}
    networks: [fleet, workers, front]
    ports:
      - "${NEUROFED_PAGE:-127.0.0.1:8080}:8080"
  worker:
    networks: !override [workers]
  prometheus:
    networks: [fleet, workers, front]

networks:
  # The host has no address here, so the workers cannot reach its services either. `fleet` cannot get this option:
  # Compose would replace the network of a running federation.
  workers:
    driver: bridge
    internal: true
    driver_opts: {com.docker.network.bridge.inhibit_ipv4: "true"}
