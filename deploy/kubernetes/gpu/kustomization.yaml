# Optional: an NVIDIA GPU for each worker, whose image must have a torch for CUDA. In the kustomization above, or one of yours:
#   components: [gpu]
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: worker.yaml
