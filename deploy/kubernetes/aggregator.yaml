apiVersion: v1
kind: Service
metadata:
  name: aggregator
  namespace: neurofed
spec:
  # One pod, whose address the name is: gRPC keeps its streams open, so there is nothing to balance
  clusterIP: None
  selector:
    app.kubernetes.io/name: aggregator
  ports:
    - name: grpc
      port: 9050
      targetPort: grpc
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: aggregator
  namespace: neurofed
spec:
  serviceName: aggregator
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: aggregator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: aggregator
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # else each start lets the group read private files in the volume
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # Mounted secrets are links that a group can read; the aggregator wants files of its own. Volumes whose driver
        # heeds no fsGroupChangePolicy let the group read the keys of private runs
        - name: credentials
          image: neurofed-server
          command: [sh, -ec, "umask 077; cd /given; for role in *; do mkdir -p /tls/$role; cp $role/* /tls/$role/; done; chmod -f 600 /runs/*/privacy.key || true"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: given-server, mountPath: /given/server, readOnly: true}
            - {name: given-viewer, mountPath: /given/viewer, readOnly: true}
            - {name: runs, mountPath: /runs}
            - {name: tls, mountPath: /tls}
      containers:
        - name: aggregator
          image: neurofed-server
          args: [server]
          env:
            - {name: NEUROFED_DEPLOYMENT, value: kubernetes}
          ports:
            - name: grpc
              containerPort: 9050
          startupProbe:
            exec:
              command: [entrypoint, health]
            periodSeconds: 5
            timeoutSeconds: 8
            failureThreshold: 120
          livenessProbe:
            exec:
              command: [entrypoint, health]
            periodSeconds: 30
            timeoutSeconds: 8
            failureThreshold: 3
          readinessProbe:
            exec:
              command: [entrypoint, health]
            periodSeconds: 10
            timeoutSeconds: 8
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 200m, memory: 512Mi}
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: runs, mountPath: /runs}
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: given-server
          secret: {secretName: neurofed-server, defaultMode: 0440}
        - name: given-viewer
          secret: {secretName: neurofed-viewer, defaultMode: 0440}
        - name: tls
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: scratch
          emptyDir: {sizeLimit: 64Mi}
  volumeClaimTemplates:
    - metadata:
        name: runs
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
