{{/*
The pod spec of a connector host. Argument: dict "name" NAME "host" VALUES "all" .

The sidecar is the container that `conveyor inject` adds, plus the socket directory. Only that
directory is mounted in both containers. The pod's fsGroup lets both users access it.
*/}}
{{- define "conveyor.connectorPod" -}}
{{- $host := .host }}
{{- $values := .all.Values }}
{{- $secrets := include "conveyor.stringList" $host.secrets | fromJsonArray -}}
serviceAccountName: {{ .name }}
automountServiceAccountToken: false
enableServiceLinks: false
terminationGracePeriodSeconds: {{ int $host.terminationGracePeriodSeconds }}
securityContext: {{- include "conveyor.podSecurity" . | nindent 2 }}
initContainers:
  - name: conveyor-sidecar
    image: {{ include "conveyor.image" (dict "name" "conveyor-sidecar" "all" .all) | quote }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    restartPolicy: Always
    env:
      - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
      - {name: CLUSTER_ENDPOINT, value: "{{ include "conveyor.router" .all }}.{{ .all.Release.Namespace }}:50051"}
      - {name: GRPC_PORT, value: {{ int $values.sidecars.port | quote }}}
      - {name: METRICS_PORT, value: {{ int $values.sidecars.metricsPort | quote }}}
      - {name: CONVEYOR_HEALTH_PORT, value: "9102"}
      - {name: CONVEYOR_DATA_DIR, value: /var/lib/conveyor}
      {{- if not $values.insecure }}
      - {name: CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN, value: /var/run/secrets/conveyor/token}
      - {name: CONVEYOR_SECURITY__CA, value: /var/run/secrets/conveyor/ca.crt}
      {{- end }}
      {{- if $secrets }}
      - {name: CONVEYOR_SECRETS_DIR, value: /etc/conveyor/secrets}
      {{- end }}
      - {name: CONVEYOR_DISCOVERY__SOCKETS, value: /run/conveyor}
      {{- range $variable, $value := $host.sidecar.env }}
      - {name: {{ quote $variable }}, value: {{ include "conveyor.string" $value | quote }}}
      {{- end }}
    {{- with $host.sidecar.envFrom }}
    envFrom: {{- toYaml . | nindent 6 }}
    {{- end }}
    ports:
      - {name: conveyor, containerPort: {{ int $values.sidecars.port }}}
      - {name: conveyor-http, containerPort: {{ int $values.sidecars.metricsPort }}}
      - {name: conveyor-health, containerPort: 9102}
    readinessProbe:
      grpc: {port: 9102, service: ready}
    resources: {{- toYaml $host.sidecar.resources | nindent 6 }}
    securityContext: {{- include "conveyor.containerSecurity" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/conveyor, subPath: sidecar}
      - {name: conveyor-tmp, mountPath: /tmp}
      {{- if not $values.insecure }}
      - {name: conveyor-token, mountPath: /var/run/secrets/conveyor, readOnly: true}
      {{- end }}
      {{- range $secrets }}
      - {name: conveyor-secret-{{ . }}, mountPath: /etc/conveyor/secrets/{{ . }}, readOnly: true}
      {{- end }}
      - {name: conveyor-sockets, mountPath: /run/conveyor}
containers:
  - name: host
    image: {{ include "conveyor.image" (dict "name" "conveyor-connectors" "all" .all) | quote }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    args:
      - --policy
      - /etc/conveyor/policy/policy.yaml
      {{- range $key, $value := $host.labels }}
      - {{ printf "--label=%s=%s" $key (include "conveyor.string" $value) | quote }}
      {{- end }}
    env:
      - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
      - {name: CONVEYOR_DISCOVERY__SOCKETS, value: /run/conveyor}
      {{- with $host.state.secret }}
      - name: CONVEYOR_STATE
        valueFrom: {secretKeyRef: {name: {{ include "conveyor.string" . | quote }}, key: {{ quote $host.state.key }}}}
      {{- else }}
      - {name: CONVEYOR_STATE, value: /var/lib/conveyor-connectors}
      {{- end }}
      {{- range $variable, $value := $host.env }}
      - {name: {{ quote $variable }}, value: {{ include "conveyor.string" $value | quote }}}
      {{- end }}
    {{- with $host.webhooks.ports }}
    ports:
      {{- range . }}
      - {name: webhook-{{ int . }}, containerPort: {{ int . }}}
      {{- end }}
    {{- end }}
    resources: {{- toYaml $host.resources | nindent 6 }}
    securityContext:
      runAsUser: 65533
      {{- include "conveyor.containerSecurity" . | nindent 6 }}
    volumeMounts:
      - {name: data, mountPath: /var/lib/conveyor-connectors, subPath: connectors}
      - {name: conveyor-host-tmp, mountPath: /tmp}
      - {name: conveyor-policy, mountPath: /etc/conveyor/policy, readOnly: true}
      - {name: conveyor-sockets, mountPath: /run/conveyor}
      {{- with $host.volumeMounts }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
volumes:
  - {name: conveyor-tmp, emptyDir: {}}
  {{- if not $values.insecure }}
  - name: conveyor-token
    projected:
      sources:
        - serviceAccountToken: {audience: conveyor, expirationSeconds: 3600, path: token}
        - configMap: {name: conveyor-ca}
  {{- end }}
  {{- range $secrets }}
  - {name: conveyor-secret-{{ . }}, secret: {secretName: {{ quote . }}, optional: true}}
  {{- end }}
  - {name: conveyor-sockets, emptyDir: {}}
  - {name: conveyor-host-tmp, emptyDir: {}}
  - {name: conveyor-policy, configMap: {name: {{ .name }}}}
  {{- with $host.volumes }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
