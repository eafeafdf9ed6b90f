# What compose.yaml adds to its services: nothing, or the folders of NEUROFED_WORKER_DATA, NEUROFED_TEST_DATA,
# NEUROFED_VALIDATION_DATA and NEUROFED_FILES, the ports for NEUROFED_PUBLIC_HOST, and whether an image is pulled.
# Not a file for `--file`.

# SELinux would hide a user's folder. The option `z` would change the labels of its files for good
x-without-labels: &without-labels
  security_opt: ["label=disable"]

x-server-image: &server-image
  extends: {service: "image${NEUROFED_SERVER_IMAGE:+-named}"}
x-worker-image: &worker-image
  extends: {service: "image${NEUROFED_WORKER_IMAGE:+-named}"}

services:
  # No registry has the images that Compose builds. Only one that the user names is pulled
  image: {pull_policy: never}
  image-named: {pull_policy: missing}
  worker:
    <<: *worker-image
  worker-with-data:
    <<: [*without-labels, *worker-image]
    environment:
      NEUROFED_DATA_NAME: ${NEUROFED_WORKER_DATA_NAME:-own}
    volumes:
      - type: bind
        source: ${NEUROFED_WORKER_DATA:-}
        target: /data
        read_only: true
        bind: {create_host_path: false}
  aggregator:
    <<: *server-image
  aggregator-for-boards:
    environment:
      NEUROFED_PUBLIC_HOST: ${NEUROFED_PUBLIC_HOST:-}
      NEUROFED_PUBLIC_PORTS: ${NEUROFED_PUBLIC_PORTS:-9050-9052}
    ports:
      - "${NEUROFED_PUBLIC_PORTS:-9050-9052}:9050-9052" # the fleet, enrolment and the installer
  aggregator-with-data:
    <<: [*without-labels, *server-image]
    environment:
      NEUROFED_EXAMPLE_CACHE: /cache # else a backbone would compute the test data's features again and again
      NEUROFED_DATA_FOLDERS: ${NEUROFED_WORKER_DATA_NAME:-own}=/data
    volumes:
      - type: bind
        source: ${NEUROFED_TEST_DATA:-}
        target: /data
        read_only: true
        bind: {create_host_path: false}
  # Without test data there is no such service, and Compose's error shows the end of this name. A nested
  # `${A:+${B:?}}` would not do: Compose 2 evaluates its inner part also without A
  aggregator-with-data-and-validation-that-needs-NEUROFED_TEST_DATA:
    <<: [*without-labels, *server-image]
    environment:
      NEUROFED_EXAMPLE_CACHE: /cache
      NEUROFED_DATA_FOLDERS: ${NEUROFED_WORKER_DATA_NAME:-own}=/data/test # the aggregator looks for `val` beside it
    volumes:
      - type: bind
        source: ${NEUROFED_TEST_DATA:-}
        target: /data/test
        read_only: true
        bind: {create_host_path: false}
      - type: bind
        source: ${NEUROFED_VALIDATION_DATA:-}
        target: /data/val
        read_only: true
        bind: {create_host_path: false}
  cli:
    <<: *server-image
  cli-with-files:
    <<: [*without-labels, *server-image]
    # The entry point changes to the folder's owner before it runs a command, so that the results belong to that user
    user: "0:0"
    cap_add: [SETUID, SETGID]
    entrypoint: [entrypoint, as-owner]
    working_dir: /files
    environment:
      NEUROFED_REPORT_HTML: report.html
    volumes:
      - type: bind
        source: ${NEUROFED_FILES:-}
        target: /files
        bind: {create_host_path: false}
