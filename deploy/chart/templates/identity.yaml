{{- $name := include "conveyor.router" . }}
{{- $role := dict "role" "router" "all" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
  {{- with .Values.routers.serviceAccount.annotations }}
  annotations: {{- include "conveyor.stringMap" . | nindent 4 }}
  {{- end }}
{{- if .Values.insecure }}
automountServiceAccountToken: false
{{- else }}
---
# Allows the routers to verify service account tokens with TokenReview.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:auth-delegator"}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- if not .Values.ca.secret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "conveyor.ca" . }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
type: kubernetes.io/tls
data:
  {{- $there := lookup "v1" "Secret" .Release.Namespace (include "conveyor.ca" .) }}
  {{- if $there }}
  tls.crt: {{ index $there.data "tls.crt" }}
  tls.key: {{ index $there.data "tls.key" }}
  {{- else }}
  # WARNING: this is a new certificate authority. `helm template`, Argo CD and a client-side dry run cannot see an existing
  # Secret, so each run generates another. Applying that to a running cluster invalidates all certificates: set ca.secret.
  {{- $authority := genCAWithKey "conveyor" 3650 (genPrivateKey "ecdsa") }}
  tls.crt: {{ $authority.Cert | b64enc }}
  tls.key: {{ $authority.Key | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
