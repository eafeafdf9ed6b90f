# Workers have names, certificates and a state that outlives them, so they are a StatefulSet: pod worker-3 is worker-3.
apiVersion: v1
kind: Service
metadata:
  name: worker
  namespace: neurofed
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: worker
  ports: []
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
  namespace: neurofed
spec:
  serviceName: worker
  replicas: 5 # each needs a certificate; docs/compose.md shows how to add workers
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: worker
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 20
      topologySpreadConstraints: # the requests are small, so the scheduler could else put all workers on one node
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: worker
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch # else each start lets the group read private files in the volume
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        - name: credentials
          image: neurofed-worker
          # The secret holds all workers' files as NAME.ca.crt, NAME.tls.crt, NAME.tls.key; a worker keeps its own
          command:
            - sh
            - -ec
            - |
              if [ ! -e /given/$NAME.tls.key ]; then
                echo "$NAME has no certificate: run 'neurofed provision issue pki worker $NAME', and apply the secrets again" >&2
                exit 1
              fi
              umask 077
              mkdir -p /tls/worker-$NAME
              for f in ca.crt tls.crt tls.key; do cp /given/$NAME.$f /tls/worker-$NAME/$f; done
          env:
            - name: NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          volumeMounts:
            - {name: given, mountPath: /given, readOnly: true}
            - {name: tls, mountPath: /tls}
      containers:
        - name: worker
          image: neurofed-worker
          args: [worker]
          env:
            - {name: NEUROFED_DEPLOYMENT, value: kubernetes}
            - name: NEUROFED_WORKER_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          # Ready is who can reach the aggregator by its own certificate. No startup or liveness probe: they would end the
          # pod for an aggregator that is away, which a worker waits for
          readinessProbe:
            exec:
              command: [entrypoint, health]
            periodSeconds: 30
            timeoutSeconds: 8
            failureThreshold: 2
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests: {cpu: 200m, memory: 384Mi} # all pods fit on a node with two CPUs; they use more if it is free
            limits: {memory: 2Gi}
          volumeMounts:
            - {name: state, mountPath: /state} # also takes the renewed certificate, so the secret need not change
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - name: given
          secret: {secretName: neurofed-workers, defaultMode: 0440}
        - name: tls
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: scratch
          emptyDir: {sizeLimit: 64Mi}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
