{{- $name := include "conveyor.router" . }}
{{- $role := dict "role" "router" "all" . }}
{{- if not (has (int .Values.routers.replicas) (list 1 3 5 7)) }}
{{- fail (printf "routers.replicas is %v; it must be an odd number: 1, 3 or 5" .Values.routers.replicas) }}
{{- end }}
{{- $peers := list }}
{{- range $index := until (int .Values.routers.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s-peers.%s:50052" $name (add1 $index) $name $.Release.Namespace) }}
{{- end }}
# The Service for clients, which selects any ready router.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
spec:
  selector: {{- include "conveyor.selector" $role | nindent 4 }}
  ports:
    - {name: grpc, port: 50051, targetPort: grpc{{ if .Values.insecure }}, appProtocol: kubernetes.io/h2c{{ end }}}
---
# The Service for peers. Routers must find each other before any of them can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- include "conveyor.labels" $role | nindent 4 }}
    conveyor.dev/metrics: "true"
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "conveyor.selector" $role | nindent 4 }}
  ports:
    - {name: grpc, port: 50051, targetPort: grpc}
    - {name: raft, port: 50052, targetPort: raft}
    - {name: metrics, port: 9100, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.routers.replicas }}
  # Node IDs start at 1.
  ordinals: {start: 1}
  # No router becomes ready until a majority is running.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "conveyor.selector" $role | nindent 6 }}
  template:
    metadata:
      labels: {{- include "conveyor.labels" $role | nindent 8 }}
      {{- with .Values.routers.podAnnotations }}
      annotations: {{- include "conveyor.stringMap" . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      # The preStop hook takes at most 10 seconds, and the shutdown at most 20.
      terminationGracePeriodSeconds: 40
      securityContext: {{- include "conveyor.podSecurity" . | nindent 8 }}
      {{- $spread := dict "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" (dict "matchLabels" (include "conveyor.selector" $role | fromYaml)) }}
      {{- $host := merge (dict "topologyKey" "kubernetes.io/hostname") $spread }}
      {{- $zone := merge (dict "topologyKey" "topology.kubernetes.io/zone") $spread }}
      {{- mergeOverwrite (dict "topologySpreadConstraints" (list $host $zone)) .Values.routers.pod | toYaml | nindent 6 }}
      containers:
        - name: router
          image: {{ include "conveyor.image" (dict "name" "conveyor-router" "all" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: CONVEYOR_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: CONVEYOR_PEERS, value: {{ join "," $peers | quote }}}
            - {name: CONVEYOR_LISTEN_ADDR, value: {{ printf "%s:50051" .Values.routers.listenHost | quote }}}
            - {name: CONVEYOR_ADVERTISE_ADDR, value: "$(POD_NAME).{{ $name }}-peers.{{ .Release.Namespace }}:50051"}
            - {name: CONVEYOR_RAFT_ADDR, value: {{ printf "%s:50052" .Values.routers.listenHost | quote }}}
            - {name: CONVEYOR_ADVERTISE_RAFT_ADDR, value: "$(POD_NAME).{{ $name }}-peers.{{ .Release.Namespace }}:50052"}
            - {name: CONVEYOR_METRICS__LISTEN_ADDR, value: {{ printf "%s:9100" .Values.routers.listenHost | quote }}}
            - {name: CONVEYOR_HEALTH__LISTEN_ADDR, value: {{ printf "%s:9102" .Values.routers.listenHost | quote }}}
            - {name: CONVEYOR_DASHBOARD__LISTEN_ADDR, value: "127.0.0.1:8080"}
            - {name: CONVEYOR_DATA_DIR, value: /data/router}
            {{- if .Values.insecure }}
            - {name: CONVEYOR_INSECURE, value: "true"}
            {{- else }}
            - {name: CONVEYOR_SECURITY__CA, value: /var/run/secrets/conveyor-ca/tls.crt}
            - {name: CONVEYOR_SECURITY__CA_KEY, value: /var/run/secrets/conveyor-ca/tls.key}
            - {name: CONVEYOR_SECURITY__KUBERNETES, value: "true"}
            {{- if .Values.controller.enabled }}
            - {name: CONVEYOR_SECURITY__KUBERNETES_OPERATORS, value: {{ .Release.Namespace }}/{{ include "conveyor.controller" . }}}
            {{- end }}
            # Where `conveyor login` stores its certificate in this pod.
            - {name: CONVEYOR_IDENTITY, value: /data/login}
            {{- end }}
            {{- with .Values.routers.checkpointLocations }}
            - {name: CONVEYOR_CHECKPOINTS__LOCATIONS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- range $variable, $value := .Values.routers.env }}
            - {name: {{ quote $variable }}, value: {{ include "conveyor.string" $value | quote }}}
            {{- end }}
          {{- with .Values.routers.envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: grpc, containerPort: 50051}
            - {name: raft, containerPort: 50052}
            - {name: metrics, containerPort: 9100}
            - {name: health, containerPort: 9102}
          # A router is live even while it reads its log, and ready once it knows the leader.
          {{- include "conveyor.probes" . | nindent 10 }}
          {{- if gt (int .Values.routers.replicas) 1 }}
          # The leader transfers leadership while it is still serving. If that fails, it retries on
          # SIGTERM.
          lifecycle:
            preStop:
              exec:
                command: [conveyor, raft, transfer, --if-leader, --timeout=5{{ if not .Values.insecure }}, --identity=/data/router/identity{{ end }}]
          {{- end }}
          resources: {{- toYaml .Values.routers.resources | nindent 12 }}
          securityContext: {{- include "conveyor.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Scratch space for backups, restores and checkpoints.
            - {name: tmp, mountPath: /tmp}
            {{- if not .Values.insecure }}
            - {name: ca, mountPath: /var/run/secrets/conveyor-ca, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if not .Values.insecure }}
        - name: ca
          secret: {secretName: {{ include "conveyor.ca" . | quote }}, defaultMode: 0440}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.routers.storage.className }}
        storageClassName: {{ include "conveyor.string" . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ include "conveyor.string" .Values.routers.storage.size | quote }}}}
{{- if gt (int .Values.routers.replicas) 1 }}
---
# Evict one router at a time. An unready router serves no clients, so it must not block a node
# drain.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "conveyor.labels" $role | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "conveyor.selector" $role | nindent 6 }}
{{- end }}
