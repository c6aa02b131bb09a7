{{- define "conveyor.router" -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}-router
{{- end }}

{{- define "conveyor.controller" -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}-controller
{{- end }}

{{/* What selects the pods of a role: dict "role" "router" "all" . */}}
{{- define "conveyor.selector" -}}
app.kubernetes.io/name: conveyor
app.kubernetes.io/instance: {{ .all.Release.Name }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "conveyor.labels" -}}
{{ include "conveyor.selector" . }}
app.kubernetes.io/version: {{ .all.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .all.Release.Service }}
{{- end }}

{{/* dict "name" "conveyor-router" "all" . */}}
{{- define "conveyor.image" -}}
{{- $unnamed := "image.registry is empty, and Docker Hub's images of these names are not ours; say where yours are: --set image.registry=registry.example/team" -}}
{{ required $unnamed .all.Values.image.registry | trimSuffix "/" }}/{{ .name }}:{{ .all.Values.image.tag | default .all.Chart.AppVersion }}
{{- end }}

{{- define "conveyor.ca" -}}
{{ .Values.ca.secret | default (printf "%s-ca" (include "conveyor.router" .)) }}
{{- end }}

{{/* The label `conveyor` of this release's metrics and alarms. */}}
{{- define "conveyor.release" -}}
{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{/* The kubelet speaks gRPC in the clear only, so it has a port of its own. A restart is the last resort. */}}
{{- define "conveyor.probes" -}}
livenessProbe:
  grpc: {port: 9102}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 12
readinessProbe:
  grpc: {port: 9102, service: ready}
  periodSeconds: 2
  timeoutSeconds: 2
{{- end }}

{{- define "conveyor.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- define "conveyor.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {type: RuntimeDefault}
{{- end }}
