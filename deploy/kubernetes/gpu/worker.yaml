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
            - {name: LD_LIBRARY_PATH, value: /usr/local/nvidia/lib64} # where GKE mounts the driver
          resources:
            limits: {memory: 6Gi, nvidia.com/gpu: "1"}
