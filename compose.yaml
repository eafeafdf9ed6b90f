# An aggregator, five workers and the web page:
#
#   docker compose up --detach --wait
#   docker compose exec aggregator entrypoint page     prints the page's address and token
#
# deploy/env.example lists the settings. See docs/compose.md.
name: neurofed

include:
  - path: [deploy/compose.yaml, deploy/compose.page.yaml]
