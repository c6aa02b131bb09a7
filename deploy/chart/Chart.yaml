apiVersion: v2
name: conveyor
description: Conveyor's routers, pipelines as resources, and what watches over them
type: application
version: 0.3.0
appVersion: 0.3.0
# Sidecars are containers with restartPolicy: Always.
kubeVersion: ">=1.29.0-0"
