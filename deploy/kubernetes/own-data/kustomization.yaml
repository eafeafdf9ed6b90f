# Optional: local data for each worker, which runs ask for by the name `own`. The volume of the claim `worker-data` has the
# folders worker-0, worker-1 and so on; a pod sees its own alone. In the kustomization above, or one of yours:
#   components: [own-data]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: worker.yaml
