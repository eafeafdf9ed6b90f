# One more worker, `camera`, with a camera, the page that labels its frames, and a port for predictions:
#   docker compose -f compose.yaml -f deploy/compose.camera.yaml up --detach --wait
# Set NEUROFED_CAMERA to the camera's address (deploy/env.example).
include:
  # Only an included file reads deploy/.env
  - deploy/compose.camera.services.yaml
