# An aggregator with its volume, five workers, and who may talk to whom. docs/compose.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: neurofed
resources:
  - namespace.yaml
  - aggregator.yaml
  - worker.yaml
  - network-policy.yaml
labels:
  # Not includeSelectors: policies also select pods of others, those of the name service and Prometheus
  - includeTemplates: true
    fields:
      - {kind: Service, path: spec/selector, create: true}
      - {kind: StatefulSet, path: spec/selector/matchLabels, create: true}
    pairs:
      app.kubernetes.io/part-of: neurofed
# Replace the registry and the tag with those that deploy/release.sh has pushed to
images:
  - name: neurofed-server
    newName: registry.example/me/neurofed-server
    newTag: VERSION
  - name: neurofed-worker
    newName: registry.example/me/neurofed-worker
    newTag: VERSION
