# Workers that train on the machine's first NVIDIA GPU, and share its memory:
#   docker compose -f compose.yaml -f deploy/compose.gpu.yaml up --detach --wait
# The machine needs NVIDIA's driver and Container Toolkit. docs/install.md tells the rest.
include:
  # Only an included file reads deploy/.env
  - deploy/compose.gpu.services.yaml
