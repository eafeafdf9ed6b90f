apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
  namespace: neurofed
spec:
  template:
    spec:
      containers:
        - name: worker
          env:
            - {name: NEUROFED_WORKER_JOIN_DEVICE, value: cuda}
            - {name: TRITON_CACHE_DIR, value: /state/triton} # Triton compiles kernels, and /tmp is small
          resources:
            limits: {memory: 6Gi, nvidia.com/gpu: "1"}
