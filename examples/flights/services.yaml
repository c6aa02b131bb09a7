# Service documents. They are optional, because Python services describe themselves.
apiVersion: conveyor/v1
kind: Source
metadata: {name: flights, labels: {dataset: nycflights13}}
spec: {}
---
apiVersion: conveyor/v1
kind: Transform
metadata: {name: drop-cancelled, labels: {dataset: nycflights13}}
spec: {}
---
apiVersion: conveyor/v1
kind: Transform
metadata: {name: enrich, labels: {dataset: nycflights13}}
spec: {}
---
apiVersion: conveyor/v1
kind: Sink
metadata: {name: warehouse, labels: {dataset: nycflights13}}
spec:
  timeout: 60s
