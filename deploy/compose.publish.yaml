# Lets workers and users that have a certificate reach the aggregator. NEUROFED_PUBLIC_HOST does that without this file,
# and lets boards join by invitation.
#   docker compose -f compose.yaml -f deploy/compose.publish.yaml up --detach --wait
# Set NEUROFED_HOSTS to what they call it (deploy/env.example): its certificate must name it.
include:
  # Only an included file reads deploy/.env
  - deploy/compose.publish.services.yaml
