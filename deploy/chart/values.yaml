image:
  # Where the images conveyor-router and conveyor-kubernetes are, such as registry.example/team. Required.
  registry: ""
  # Without it: the version of the chart's application.
  tag: ""
  # Pin an image by digest (sha256:...), which takes precedence over the tag. The sidecar's appears in the release notes.
  digests:
    router: ""
    kubernetes: ""
    sidecar: ""
  pullPolicy: IfNotPresent

# The network is trusted: links between routers, sidecars and commands are plain, and nobody proves who he is.
insecure: false

ca:
  # A Secret with tls.crt and tls.key of the authority that issues all certificates: CN=conveyor, and a key of P-256.
  # Without it the chart makes one, and keeps it. Name one if Argo CD or `helm template` renders the chart: these
  # cannot see the Secret that is there, and would make a new authority each time.
  secret: ""

routers:
  # 1, 3 or 5. What else a change of a running cluster takes: docs/kubernetes.md.
  replicas: 3
  # Settings by the name of their variable, such as CONVEYOR_BACKUP__URL: s3://backups/prod.
  env: {}
  # The same from Secrets and ConfigMaps, such as [{secretRef: {name: s3-credentials}}].
  envFrom: []
  # "[::]" where pods have IPv6 addresses only; the controller's, too.
  listenHost: 0.0.0.0
  storage:
    size: 10Gi
    # Without it: the cluster's default. A local disk makes commands quick.
    className: null
  # A limit of processor time would cost elections.
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  podAnnotations: {}
  # Further fields of the pods: nodeSelector, tolerations, priorityClassName, imagePullSecrets...
  pod: {}
  serviceAccount:
    # For instance a cloud's role for backups.
    annotations: {}

# Pipelines as resources: `kubectl get pipelines`.
controller:
  enabled: true
  # It has rights only in these, which must exist; without any: in all.
  namespaces: []
  # Install the definition of Pipeline, too. One release of a cluster does; others have namespaces of their own.
  definition: true
  resources:
    requests: {cpu: 20m, memory: 96Mi}
  podAnnotations: {}
  pod: {}

# The pods that `conveyor inject` has given a sidecar for these routers.
sidecars:
  # Where they are, for monitoring and NetworkPolicies; without any: everywhere. Name them if the cluster has several releases.
  namespaces: []
  # --port and --metrics-port of `conveyor inject`.
  port: 9091
  metricsPort: 9101

networkPolicy:
  # Routers are reached by sidecars, by this release's pods, and by these peers (from: of a NetworkPolicy).
  enabled: true
  clients: []
  # A policy in each of sidecars.namespaces: sidecars are reached by those of their namespace, by routers and by `clients`.
  # It closes the other ports of their pods, too: what your containers serve then needs a policy of yours.
  sidecars: false

monitoring:
  # ServiceMonitor, PodMonitor and alarms; needs the Prometheus operator.
  enabled: false
  # What your Prometheus selects monitors and rules by, such as {release: kube-prometheus-stack}.
  labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard: false
