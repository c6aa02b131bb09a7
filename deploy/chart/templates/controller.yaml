{{- if .Values.controller.enabled }}
{{- $name := include "conveyor.controller" . }}
{{- $role := dict "role" "controller" "all" . }}
{{- $namespaces := include "conveyor.stringList" .Values.controller.namespaces | fromJsonArray }}
{{- if .Values.controller.definition }}
{{ .Files.Get "generated/pipelines.yaml" }}
---
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
rules:
  - apiGroups: [conveyor.dev]
    resources: [pipelines]
    verbs: [get, list, watch, patch]
  - apiGroups: [conveyor.dev]
    resources: [pipelines/status, pipelines/finalizers]
    verbs: [patch, update]
{{- range $namespace := $namespaces | default (list "") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ if $namespace }}RoleBinding{{ else }}ClusterRoleBinding{{ end }}
metadata:
  name: {{ $.Release.Namespace }}-{{ $name }}
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $.Release.Namespace }}-{{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}
{{- end }}
---
# Extends the built-in view and edit roles to Pipeline objects.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-view
  labels:
    {{- include "conveyor.labels" $role | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - {apiGroups: [conveyor.dev], resources: [pipelines], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ $name }}-edit
  labels:
    {{- include "conveyor.labels" $role | nindent 4 }}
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
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
spec:
  # Only one controller may run at a time.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "conveyor.selector" $role | nindent 6 }}
  template:
    metadata:
      labels: {{- include "conveyor.labels" $role | nindent 8 }}
      {{- with .Values.controller.podAnnotations }}
      annotations: {{- include "conveyor.stringMap" . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      securityContext: {{- include "conveyor.podSecurity" . | nindent 8 }}
      {{- with .Values.controller.pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
        - name: controller
          image: {{ include "conveyor.image" (dict "name" "conveyor-kubernetes" "all" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - {name: CONVEYOR_ENDPOINT, value: "{{ include "conveyor.router" . }}:50051"}
            - {name: CONVEYOR_HEALTH__LISTEN_ADDR, value: {{ printf "%s:9102" .Values.routers.listenHost | quote }}}
            {{- with $namespaces }}
            - {name: CONVEYOR_NAMESPACES, value: {{ join " " . | quote }}}
            {{- end }}
            {{- if not .Values.insecure }}
            - {name: CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN, value: /var/run/secrets/conveyor/token}
            - {name: CONVEYOR_SECURITY__CA, value: /var/run/secrets/conveyor/ca.crt}
            {{- end }}
          ports:
            - {name: health, containerPort: 9102}
          # Ready while both Kubernetes and the routers respond.
          {{- include "conveyor.probes" . | nindent 10 }}
          resources: {{- toYaml .Values.controller.resources | nindent 12 }}
          securityContext: {{- include "conveyor.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if not .Values.insecure }}
            - {name: token, mountPath: /var/run/secrets/conveyor, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if not .Values.insecure }}
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: conveyor, expirationSeconds: 3600, path: token}
              - secret: {name: {{ include "conveyor.ca" . | quote }}, items: [{key: tls.crt, path: ca.crt}]}
        {{- end }}
{{- end }}
