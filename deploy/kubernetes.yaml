# A cluster of three nodes. Create its secret first; see docs/operations.md.
#
#   dqlite secret new secret
#   kubectl create secret generic dqlite --from-file=secret
#   kubectl apply -f kubernetes.yaml
#
# These events need no operator:
#
# - At the first start, dqlite-0 bootstraps once the first three pods, and all others behind the
#   service, report that they have no cluster.
# - Members are known by name, so pods can get new IP addresses.
# - In a rolling restart, a pod hands over its leadership and its vote. The restarted pod is ready
#   once the leader has reached it.
# - dqlite-3 and higher pods leave the cluster whenever they stop.
# - A pod without its volume replaces its former member. A removed pod that returns joins with a
#   new id.
#
# For five voters, list five pods in DQLITE_NODE_CLUSTER, and set DQLITE_NODE_VOTERS.
apiVersion: v1
kind: Service
metadata:
  name: dqlite
spec:
  clusterIP: None
  # Pods become ready by finding each other, so they need their names before.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dqlite
  ports:
    - {name: dqlite, port: 9001}
    - {name: admin, port: 9100}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dqlite
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: dqlite
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dqlite
spec:
  serviceName: dqlite
  # At least as many as DQLITE_NODE_CLUSTER names.
  replicas: 3
  # No pod is ready without a majority, so OrderedReady would never start the second.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: dqlite
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dqlite
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: dqlite
      containers:
        - name: dqlite
          image: dqlite:0.5.0
          args: [serve, --log-format, json]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: SERVICE
              value: dqlite.$(NAMESPACE).svc:9001
            - name: DQLITE_NODE_ADDRESS
              value: $(POD).$(SERVICE)
            - name: DQLITE_NODE_CLUSTER
              value: dqlite-0.$(SERVICE),dqlite-1.$(SERVICE),dqlite-2.$(SERVICE)
            - name: DQLITE_NODE_DISCOVERY_ADDRESS
              value: $(SERVICE)
            # Further pods are members only while they run.
            - name: DQLITE_NODE_ELASTIC
              value: "true"
            # The pods that are deleted last are promoted first.
            - name: DQLITE_NODE_WEIGHT
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: DQLITE_NODE_ADMIN_ADDRESS
              value: 0.0.0.0:9100
            - name: DQLITE_NODE_STOP_TIMEOUT
              value: "25"
            # For the node, and for commands in `kubectl exec`.
            - name: DQLITE_SECRET_FILE
              value: /etc/dqlite/secret
            - name: DQLITE_HOSTS
              value: $(DQLITE_NODE_CLUSTER)
          ports:
            - {name: dqlite, containerPort: 9001}
            - {name: admin, containerPort: 9100}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: "/readyz?replicating", port: admin}
            periodSeconds: 1
            timeoutSeconds: 3
            failureThreshold: 3
          # A fifth of the limit is the cache. A transaction needs four times its size.
          resources:
            requests: {cpu: 250m, memory: 1Gi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/dqlite, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: dqlite
            defaultMode: 288 # r--r-----
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
