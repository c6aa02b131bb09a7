# The chart with its defaults, for `kubectl apply -n conveyor -f routers.yaml`. Written by tools/deployment.py.
# For clients: any router that is ready.
apiVersion: v1
kind: Service
metadata:
  name: conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  selector:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
  ports:
    - {name: grpc, port: 50051, targetPort: grpc}
---
# For the routers themselves, which have to find each other before any of them can be ready.
apiVersion: v1
kind: Service
metadata:
  name: conveyor-router-peers
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
    conveyor.dev/metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
  ports:
    - {name: grpc, port: 50051, targetPort: grpc}
    - {name: raft, port: 50052, targetPort: raft}
    - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  serviceName: conveyor-router-peers
  replicas: 3
  # Routers have numbers from 1.
  ordinals: {start: 1}
  # None of them is ready before a majority is there.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: conveyor
      app.kubernetes.io/instance: "conveyor"
      app.kubernetes.io/component: router
  template:
    metadata:
      labels:
        app.kubernetes.io/name: conveyor
        app.kubernetes.io/instance: "conveyor"
        app.kubernetes.io/component: router
        app.kubernetes.io/version: "0.3.0"
        app.kubernetes.io/managed-by: kubectl
    spec:
      serviceAccountName: conveyor-router
      enableServiceLinks: false
      # The hook waits for 10 seconds at most, and the process ends within 20.
      terminationGracePeriodSeconds: 40
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: router
            app.kubernetes.io/instance: conveyor
            app.kubernetes.io/name: conveyor
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: router
            app.kubernetes.io/instance: conveyor
            app.kubernetes.io/name: conveyor
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: router
          image: "registry.example/team/conveyor-router:0.3.0"
          imagePullPolicy: IfNotPresent
          env:
            - name: CONVEYOR_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CONVEYOR_PEERS, value: "conveyor-router-1.conveyor-router-peers.conveyor:50052,conveyor-router-2.conveyor-router-peers.conveyor:50052,conveyor-router-3.conveyor-router-peers.conveyor:50052"}
            - {name: CONVEYOR_LISTEN_ADDR, value: "0.0.0.0:50051"}
            - {name: CONVEYOR_ADVERTISE_ADDR, value: "$(POD_NAME).conveyor-router-peers.conveyor:50051"}
            - {name: CONVEYOR_RAFT_ADDR, value: "0.0.0.0:50052"}
            - {name: CONVEYOR_ADVERTISE_RAFT_ADDR, value: "$(POD_NAME).conveyor-router-peers.conveyor:50052"}
            - {name: CONVEYOR_METRICS__LISTEN_ADDR, value: "0.0.0.0:9100"}
            - {name: CONVEYOR_HEALTH__LISTEN_ADDR, value: "0.0.0.0:9102"}
            - {name: CONVEYOR_DASHBOARD__LISTEN_ADDR, value: "127.0.0.1:8080"}
            - {name: CONVEYOR_DATA_DIR, value: /data/router}
            - {name: CONVEYOR_SECURITY__CA, value: /var/run/secrets/conveyor-ca/tls.crt}
            - {name: CONVEYOR_SECURITY__CA_KEY, value: /var/run/secrets/conveyor-ca/tls.key}
            - {name: CONVEYOR_SECURITY__KUBERNETES, value: "true"}
            - {name: CONVEYOR_SECURITY__KUBERNETES_OPERATORS, value: conveyor/conveyor-controller}
            # Where `conveyor login` keeps who you are in this pod.
            - {name: CONVEYOR_IDENTITY, value: /data/login}
          ports:
            - {name: grpc, containerPort: 50051}
            - {name: raft, containerPort: 50052}
            - {name: metrics, containerPort: 9100}
            - {name: health, containerPort: 9102}
          # Alive from before it reads its log; ready when it knows a leader.
          livenessProbe:
            grpc: {port: 9102}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            grpc: {port: 9102, service: ready}
            periodSeconds: 2
            timeoutSeconds: 2
          # A leader hands over while it still serves. If that fails, it tries again on SIGTERM.
          lifecycle:
            preStop:
              exec:
                command: [conveyor, raft, transfer, --if-leader, --timeout=5, --identity=/data/router/identity]
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Backups, restores and checkpoints pass through here.
            - {name: tmp, mountPath: /tmp}
            - {name: ca, mountPath: /var/run/secrets/conveyor-ca, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: ca
          secret: {secretName: "conveyor-ca", defaultMode: 0440}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: "10Gi"}}
---
# One at a time; one that is not ready serves nobody, and holds up no node that is emptied.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: conveyor
      app.kubernetes.io/instance: "conveyor"
      app.kubernetes.io/component: router
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: conveyor
      app.kubernetes.io/instance: "conveyor"
      app.kubernetes.io/component: router
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: raft}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: conveyor
              app.kubernetes.io/instance: "conveyor"
              app.kubernetes.io/component: router
    - ports: [{port: grpc}]
      from:
        # Pods that `conveyor inject` has given a sidecar, in the namespaces of this release's sidecars.
        - namespaceSelector: {}
          podSelector:
            matchLabels: {conveyor.dev/sidecar: injected}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: conveyor
              app.kubernetes.io/instance: "conveyor"
    - ports: [{port: metrics}]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
---
# Lets routers ask whose token a sidecar has.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: conveyor-conveyor-router
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: router
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:auth-delegator"}
subjects:
  - {kind: ServiceAccount, name: conveyor-router, namespace: "conveyor"}
---

apiVersion: v1
kind: ServiceAccount
metadata:
  name: conveyor-controller
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: conveyor-conveyor-controller
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
rules:
  - apiGroups: [conveyor.dev]
    resources: [pipelines]
    verbs: [get, list, watch, patch]
  - apiGroups: [conveyor.dev]
    resources: [pipelines/status, pipelines/finalizers]
    verbs: [patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: conveyor-conveyor-controller
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: conveyor-conveyor-controller}
subjects:
  - {kind: ServiceAccount, name: conveyor-controller, namespace: "conveyor"}
---
# Lets people who may view or edit a namespace do so with its pipelines.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: conveyor-conveyor-controller-view
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - {apiGroups: [conveyor.dev], resources: [pipelines], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: conveyor-conveyor-controller-edit
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [conveyor.dev]
    resources: [pipelines]
    verbs: [create, delete, deletecollection, patch, update]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: conveyor-controller
  labels:
    app.kubernetes.io/name: conveyor
    app.kubernetes.io/instance: "conveyor"
    app.kubernetes.io/component: controller
    app.kubernetes.io/version: "0.3.0"
    app.kubernetes.io/managed-by: kubectl
spec:
  # Never two of them.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      app.kubernetes.io/name: conveyor
      app.kubernetes.io/instance: "conveyor"
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: conveyor
        app.kubernetes.io/instance: "conveyor"
        app.kubernetes.io/component: controller
        app.kubernetes.io/version: "0.3.0"
        app.kubernetes.io/managed-by: kubectl
    spec:
      serviceAccountName: conveyor-controller
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: controller
          image: "registry.example/team/conveyor-kubernetes:0.3.0"
          imagePullPolicy: IfNotPresent
          env:
            - {name: CONVEYOR_ENDPOINT, value: "conveyor-router:50051"}
            - {name: CONVEYOR_HEALTH__LISTEN_ADDR, value: "0.0.0.0:9102"}
            - {name: CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN, value: /var/run/secrets/conveyor/token}
            - {name: CONVEYOR_SECURITY__CA, value: /var/run/secrets/conveyor/ca.crt}
          ports:
            - {name: health, containerPort: 9102}
          # Ready while Kubernetes and the routers answer.
          livenessProbe:
            grpc: {port: 9102}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 12
          readinessProbe:
            grpc: {port: 9102, service: ready}
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests:
              cpu: 20m
              memory: 96Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: token, mountPath: /var/run/secrets/conveyor, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: conveyor, expirationSeconds: 3600, path: token}
              - secret: {name: "conveyor-ca", items: [{key: tls.crt, path: ca.crt}]}
