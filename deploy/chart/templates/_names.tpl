{{- define "conveyor.router" -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}-router
{{- end }}

{{- define "conveyor.controller" -}}
{{ .Release.Name | trunc 40 | trimSuffix "-" }}-controller
{{- end }}

{{/* The selector labels of a component's pods. Argument: dict "role" "router" "all" . */}}
{{- define "conveyor.selector" -}}
app.kubernetes.io/name: conveyor
app.kubernetes.io/instance: {{ quote .all.Release.Name }}
app.kubernetes.io/component: {{ .role }}
{{- end }}

{{- define "conveyor.labels" -}}
{{ include "conveyor.selector" . }}
app.kubernetes.io/version: {{ .all.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .all.Release.Service }}
{{- end }}

{{/* An image reference. Argument: dict "name" "conveyor-router" "all" . */}}
{{- define "conveyor.image" -}}
{{- $unnamed := "image.registry is required, because Docker Hub images with these names are not Conveyor's; use --set image.registry=registry.example/team" -}}
{{- $tag := include "conveyor.string" .all.Values.image.tag | default .all.Chart.AppVersion -}}
{{ required $unnamed .all.Values.image.registry | trimSuffix "/" }}/{{ .name }}:{{ $tag }}
{{- with get (.all.Values.image.digests | default dict) (trimPrefix "conveyor-" .name) }}@{{ . }}{{ end }}
{{- end }}

{{/* A scalar as text. Helm reads every number of a values file as a float, and would print 33554432 as 3.3554432e+07. */}}
{{- define "conveyor.string" -}}
{{- if kindIs "float64" . }}
{{- if or (ge . 9007199254740992.0) (le . -9007199254740992.0) }}
{{- fail (printf "Helm has rounded a number in the values to %s; put it in quotes" (toJson .)) }}
{{- end }}
{{- toJson . }}
{{- else if not (kindIs "invalid" .) }}{{ . }}{{ end }}
{{- end }}

{{/* A map of labels or annotations as YAML; Kubernetes accepts only strings as their values. */}}
{{- define "conveyor.stringMap" -}}
{{- $strings := dict }}
{{- range $key, $value := . }}
{{- $_ := set $strings $key (include "conveyor.string" $value) }}
{{- end }}
{{- toYaml $strings }}
{{- end }}

{{/* A list of names as a JSON array of distinct strings. */}}
{{- define "conveyor.stringList" -}}
{{- $strings := list }}
{{- range . }}
{{- $strings = append $strings (include "conveyor.string" .) }}
{{- end }}
{{- uniq $strings | toJson }}
{{- end }}

{{- define "conveyor.ca" -}}
{{ include "conveyor.string" .Values.ca.secret | default (printf "%s-ca" (include "conveyor.router" .)) }}
{{- end }}

{{/* The label `conveyor` of this release's metrics and alerts. */}}
{{- define "conveyor.release" -}}
{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}

{{/* The kubelet's gRPC probes do not support TLS, so they use a separate port. Liveness is lenient because a restart is the last resort. */}}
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
