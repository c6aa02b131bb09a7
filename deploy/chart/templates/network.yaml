{{- if .Values.networkPolicy.enabled }}
{{- $role := dict "role" "router" "all" . }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "conveyor.router" . }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "conveyor.selector" $role | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: raft}]
      from:
        - podSelector:
            matchLabels: {{- include "conveyor.selector" $role | nindent 14 }}
    - ports: [{port: grpc}]
      from:
        # Pods with an injected sidecar, in this release's sidecar namespaces.
        {{- with .Values.sidecars.namespaces }}
        - namespaceSelector:
            matchExpressions: [{key: kubernetes.io/metadata.name, operator: In, values: {{ include "conveyor.stringList" . }}}]
        {{- else }}
        - namespaceSelector: {}
        {{- end }}
          podSelector:
            matchLabels: {conveyor.dev/sidecar: injected}
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: conveyor
              app.kubernetes.io/instance: {{ quote .Release.Name }}
        {{- with .Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    - ports: [{port: metrics}]
{{- if .Values.networkPolicy.sidecars }}
{{- if not .Values.sidecars.namespaces }}
{{- fail "networkPolicy.sidecars needs sidecars.namespaces: a NetworkPolicy applies to one namespace, so list those that have sidecars" }}
{{- end }}
{{- range $namespace := include "conveyor.stringList" .Values.sidecars.namespaces | fromJsonArray }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $.Release.Namespace }}-{{ $.Release.Name }}-sidecars
  namespace: {{ quote $namespace }}
  labels: {{- include "conveyor.labels" (dict "role" "sidecar" "all" $) | nindent 4 }}
spec:
  podSelector:
    matchLabels: {conveyor.dev/sidecar: injected}
  policyTypes: [Ingress]
  # Ports are given by number, because some network plugins cannot resolve an init container's port
  # names.
  ingress:
    - ports: [{port: {{ $.Values.sidecars.port }}}]
      from:
        - podSelector:
            matchLabels: {conveyor.dev/sidecar: injected}
        # For the dashboard, and for commands run in the router pods.
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ quote $.Release.Namespace }}}
          podSelector:
            matchLabels: {{- include "conveyor.selector" $role | nindent 14 }}
        {{- with $.Values.networkPolicy.clients }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    - ports: [{port: {{ $.Values.sidecars.metricsPort }}}]
{{- end }}
{{- end }}
{{- end }}
