{{- $role := dict "role" "monitoring" "all" . }}
{{- $name := printf "%s-conveyor" .Release.Name | trimPrefix "conveyor-" }}
{{- $release := include "conveyor.release" . }}
{{- $labels := include "conveyor.stringMap" (merge (include "conveyor.labels" $role | fromYaml) .Values.monitoring.labels) }}
{{- if .Values.monitoring.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}-routers
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ quote .Release.Name }}
      conveyor.dev/metrics: "true"
  endpoints:
    - port: metrics
      relabelings: [{targetLabel: conveyor, replacement: {{ quote $release }}}]
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}-sidecars
  labels: {{- $labels | nindent 4 }}
spec:
  namespaceSelector: {{ with .Values.sidecars.namespaces }}{matchNames: {{ include "conveyor.stringList" . }}}{{ else }}{any: true}{{ end }}
  selector:
    matchLabels: {conveyor.dev/sidecar: injected}
  podMetricsEndpoints:
    - port: conveyor-http
      relabelings: [{targetLabel: conveyor, replacement: {{ quote $release }}}]
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec: {{- .Files.Get "generated/alerts.yaml" | replace "NAMESPACE/RELEASE" $release | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  labels:
    {{- include "conveyor.labels" $role | nindent 4 }}
    grafana_dashboard: "1"
data:
  conveyor.json: {{ .Files.Get "generated/dashboard.json" | toJson }}
{{- end }}
