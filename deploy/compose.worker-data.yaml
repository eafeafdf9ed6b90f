# What compose.yaml adds to its workers and its aggregator: nothing, or the folders of NEUROFED_WORKER_DATA and
# NEUROFED_TEST_DATA. Not a file for `--file`.
services:
  worker: {}
  worker-with-data:
    environment:
      NEUROFED_DATA_NAME: ${NEUROFED_WORKER_DATA_NAME:-own}
    volumes:
      - type: bind
        source: ${NEUROFED_WORKER_DATA:-}
        target: /data
        read_only: true
        bind: {create_host_path: false}
  aggregator: {}
  aggregator-with-data:
    environment:
      NEUROFED_EXAMPLE_CACHE: /cache # else a backbone would compute the test data's features again and again
      NEUROFED_DATA_FOLDERS: ${NEUROFED_WORKER_DATA_NAME:-own}=/data
    volumes:
      - type: bind
        source: ${NEUROFED_TEST_DATA:-}
        target: /data
        read_only: true
        bind: {create_host_path: false}
