{{- range $key, $given := .Values.connectorHosts }}
{{- $host := mergeOverwrite (deepCopy $.Values.connectorHostDefaults) (deepCopy ($given | default dict)) }}
{{- $name := printf "%s-connectors-%s" $.Release.Name $key }}
{{- $namespace := include "conveyor.string" $host.namespace | default $key }}
{{- $served := include "conveyor.stringList" $.Values.sidecars.namespaces | fromJsonArray }}
{{- $isClosed := and $.Values.networkPolicy.enabled $.Values.networkPolicy.sidecars }}
{{- if gt (len $name) 52 }}
{{- fail (printf "connectorHosts.%s: the StatefulSet's name %s has more than 52 characters; shorten the key and set `namespace`" $key $name) }}
{{- end }}
{{- if not $host.policy.connectors }}
{{- fail (printf "connectorHosts.%s.policy.connectors is required; list the allowed connectors, or write [\"*\"] for all" $key) }}
{{- end }}
{{- if and $served (not (has $namespace $served)) }}
{{- fail (printf "connectorHosts.%s: add %s to sidecars.namespaces, which the NetworkPolicies and monitors use" $key $namespace) }}
{{- end }}
{{- range $host.webhooks.ports }}
{{- if has (int .) (list (int $.Values.sidecars.port) (int $.Values.sidecars.metricsPort) 9102) }}
{{- fail (printf "connectorHosts.%s.webhooks.ports: the sidecar uses port %d; choose another" $key (int .)) }}
{{- end }}
{{- end }}
{{- if and $host.webhooks.ports (not $host.policy.listen) }}
{{- fail (printf "connectorHosts.%s.webhooks.ports needs policy.listen, such as [\"0.0.0.0:%d\"]" $key (int (first $host.webhooks.ports))) }}
{{- end }}
{{- if and $host.webhooks.from (not $isClosed) }}
{{- fail (printf "connectorHosts.%s.webhooks.from needs networkPolicy.enabled and networkPolicy.sidecars; without them every port of the pod is open" $key) }}
{{- end }}
{{- $role := dict "role" "connector-host" "all" $ }}
{{- $own := printf "\nconveyor.dev/connector-host: %q" $key }}
{{- $selector := print (include "conveyor.selector" $role) $own }}
{{- $labels := print (include "conveyor.labels" $role) $own }}
{{- $policy := toYaml $host.policy }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
  {{- with $host.serviceAccount.annotations }}
  annotations: {{- include "conveyor.stringMap" . | nindent 4 }}
  {{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
data:
  policy.yaml: | {{- $policy | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- $selector | nindent 4 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ int $host.replicas }}
  # With OrderedReady, a pod that an invalid policy keeps from starting would block its own fix.
  podManagementPolicy: Parallel
  # The host has no readiness probe, so this stops a rollout in which it exits at once.
  minReadySeconds: 10
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
        conveyor.dev/sidecar: injected
      {{- /* The host reads its policy only at start, so a new checksum must restart the pods. */}}
      {{- $annotations := dict "checksum/policy" (sha256sum $policy) }}
      annotations: {{- include "conveyor.stringMap" (merge $annotations ($host.podAnnotations | default dict)) | nindent 8 }}
    spec:
      {{- $pod := include "conveyor.connectorPod" (dict "name" $name "host" $host "all" $) | fromYaml }}
      {{- with $pod.Error }}{{ fail (printf "connectorHosts.%s: %s" $key .) }}{{ end }}
      {{- mergeOverwrite $pod ($host.pod | default dict) | toYaml | nindent 6 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $host.storage.className }}
        storageClassName: {{ include "conveyor.string" . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ include "conveyor.string" $host.storage.size | quote }}}}
{{- if $host.webhooks.ports }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-webhooks
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
  {{- with $host.webhooks.annotations }}
  annotations: {{- include "conveyor.stringMap" . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $host.webhooks.type }}
  selector: {{- $selector | nindent 4 }}
  ports:
    {{- range $host.webhooks.ports }}
    - {name: http-{{ int . }}, port: {{ int . }}}
    {{- end }}
{{- if $isClosed }}
---
# The sidecars' policy closes the pod's other ports.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-webhooks
  namespace: {{ quote $namespace }}
  labels: {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- $selector | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $host.webhooks.ports }}
        - {port: {{ int . }}}
        {{- end }}
      {{- with $host.webhooks.from }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
