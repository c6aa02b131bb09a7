apiVersion: v2
name: conveyor
description: Conveyor routers, the Pipeline controller, and monitoring
type: application
version: 0.4.0
appVersion: 0.4.0
# Sidecars are init containers with restartPolicy: Always, which needs Kubernetes 1.29.
kubeVersion: ">=1.29.0-0"
