image:
  # Required. The registry of Conveyor's images, such as registry.example/team.
  registry: ""
  # Defaults to the chart's appVersion.
  tag: ""
  # Pins an image by digest (sha256:...), which takes precedence over the tag. The sidecar's digest
  # is used for connector hosts and in the `conveyor inject` command that Helm prints.
  digests:
    router: ""
    kubernetes: ""
    sidecar: ""
    connectors: ""
  pullPolicy: IfNotPresent

# Disables TLS and authentication between routers, sidecars and clients. Use it only on a trusted
# network.
insecure: false

ca:
  # An existing Secret with the tls.crt and tls.key of the certificate authority, which must have
  # CN=conveyor and a P-256 key. By default the chart creates one and keeps it. Set this if you use
  # Argo CD or `helm template`: they cannot see an existing Secret and would create a new authority
  # on every run.
  secret: ""

routers:
  # 1, 3 or 5. To change it in a running cluster, see docs/kubernetes.md.
  replicas: 3
  # Router settings as environment variables, such as CONVEYOR_BACKUP__URL: s3://backups/prod.
  env: {}
  # Variables from Secrets and ConfigMaps, such as [{secretRef: {name: s3-credentials}}].
  envFrom: []
  # The buckets in which manifests may schedule checkpoints, such as [s3://backups/prod]. The first
  # is the default.
  checkpointLocations: []
  # Use "[::]" in IPv6-only clusters. It also applies to the controller.
  listenHost: 0.0.0.0
  storage:
    size: 10Gi
    # Defaults to the cluster's storage class. Local disks give the lowest commit latency.
    className: null
  # There is no CPU limit, because throttling causes leader elections.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  podAnnotations: {}
  # Additional pod spec fields: nodeSelector, tolerations, priorityClassName, imagePullSecrets...
  pod: {}
  serviceAccount:
    # For example, a cloud IAM role for backups and checkpoints.
    annotations: {}

# The controller for Pipeline resources (`kubectl get pipelines`).
controller:
  enabled: true
  # Limits the controller to these namespaces, which must exist. Empty means all.
  namespaces: []
  # Installs the Pipeline CRD. With several releases in one cluster, enable it in only one, and give
  # each release its own namespaces.
  definition: true
  resources:
    requests: {cpu: 20m, memory: 96Mi}
  podAnnotations: {}
  pod: {}

# Connector hosts by name, such as {shop: {policy: {connectors: [postgres], connect: ["db:5432"]}}}.
# Each entry becomes a StatefulSet, and takes the keys of connectorHostDefaults.
connectorHosts: {}

# The defaults of every entry of connectorHosts. Mappings are merged, and lists are replaced.
connectorHostDefaults:
  # Defaults to the entry's name. It must exist and, unless `insecure` is set, have the ConfigMap
  # conveyor-ca.
  namespace: ""
  replicas: 1
  # What manifests may use; see docs/connector-hosts.md. `connectors` is required.
  policy:
    connectors: []
    read: []
    write: []
    connect: []
    listen: []
    commands: {}
    cloudIdentity: false
  # Labels for the `match.labels` of stages.
  labels: {}
  # Secrets that manifests may refer to as ${file:NAME/KEY}. Only the sidecar mounts them.
  secrets: []
  # Each pod's volume, for dead letters, spilled records and the connectors' state.
  storage:
    size: 10Gi
    className: null
  # A Secret with a PostgreSQL URL. If set, connectors keep their state there instead of on the
  # volume, so that it follows a stage to another pod.
  state:
    secret: ""
    key: url
  # Additional volumes of the pod, and where the host mounts them.
  volumes: []
  volumeMounts: []
  # If `ports` is set, the Service RELEASE-connectors-NAME-webhooks forwards them to the hosts.
  webhooks:
    ports: []
    type: ClusterIP
    annotations: {}
    # With networkPolicy.sidecars, the peers that may connect, in the format of a NetworkPolicy's
    # `from`. Empty means all.
    from: []
  # The host's variables and resources. It runs one process for each pipeline.
  env: {}
  resources:
    requests: {cpu: 250m, memory: 512Mi}
  sidecar:
    # Sidecar settings, and the variables that manifests refer to as ${env:NAME}.
    env: {}
    envFrom: []
    resources:
      requests: {cpu: 100m, memory: 128Mi}
  # The host stops within 25 seconds, and then the sidecar drains for up to 25.
  terminationGracePeriodSeconds: 55
  podAnnotations: {}
  pod: {}
  serviceAccount:
    # For example, a cloud IAM role for policy.cloudIdentity.
    annotations: {}

# Describes the pods that `conveyor inject` has connected to these routers, and connector hosts.
sidecars:
  # Their namespaces, for monitoring and NetworkPolicies. Empty means all. Set it if the cluster has
  # several releases.
  namespaces: []
  # Must match --port and --metrics-port of `conveyor inject`.
  port: 9091
  metricsPort: 9101

networkPolicy:
  # Allows traffic to the routers only from sidecars, this release's pods and `clients`, which lists
  # peers in the format of a NetworkPolicy's `from`.
  enabled: true
  clients: []
  # Adds a policy to each of sidecars.namespaces that allows traffic to sidecars only from sidecars
  # in the same namespace, routers and `clients`. It also closes the pods' other ports, so your
  # containers then need their own policy.
  sidecars: false

# Scales the workloads of stages that have an `autoscale` policy; see docs/autoscaling.md. Requires
# KEDA and monitoring.enabled.
autoscaling:
  # The URL at which KEDA queries Prometheus.
  prometheus: ""
  # Such as [{name: model, namespace: shop, pipeline: orders, stage: score, maxReplicas: 20}]. `kind`
  # is Deployment (the default) or StatefulSet. `pipeline` may be written as NAMESPACE/NAME.
  workloads: []

monitoring:
  # Creates a ServiceMonitor, a PodMonitor and alert rules. Requires the Prometheus operator.
  enabled: false
  # The labels by which your Prometheus selects monitors and rules, such as {release:
  # kube-prometheus-stack}.
  labels: {}
  # Creates a ConfigMap with a Grafana dashboard, for Grafana's dashboard sidecar.
  dashboard: false
