{{- range .Values.autoscaling.workloads }}
{{- if not $.Values.monitoring.enabled }}
{{- fail "autoscaling.workloads needs monitoring.enabled, so that Prometheus collects the desired replicas" }}
{{- end }}
{{- $prometheus := required "autoscaling.prometheus is required; set it to the URL at which KEDA can query Prometheus" $.Values.autoscaling.prometheus }}
{{- $pipeline := printf "%s/%s" .namespace .pipeline }}
{{- if contains "/" .pipeline }}{{ $pipeline = .pipeline }}{{ end }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ quote .name }}
  namespace: {{ quote .namespace }}
  labels: {{- include "conveyor.labels" (dict "role" "autoscaling" "all" $) | nindent 4 }}
spec:
  scaleTargetRef:
    kind: {{ .kind | default "Deployment" }}
    name: {{ quote .name }}
  # A stage without instances cannot be measured.
  minReplicaCount: 1
  maxReplicaCount: {{ int .maxReplicas }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        # The routers have already waited for the stage's scaleDownAfter.
        scaleDown: {stabilizationWindowSeconds: 0}
  triggers:
    - type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ quote $prometheus }}
        query: {{ printf "max(conveyor_router_desired_replicas{conveyor=%q,pipeline=%q,stage=%q})" (include "conveyor.release" $) $pipeline .stage | quote }}
        threshold: "1"
        # By default KEDA reads a missing metric as 0, and would scale down after an election.
        ignoreNullValues: "false"
{{- end }}
