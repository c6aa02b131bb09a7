# What the services cannot say themselves. All of it is optional: a pipeline may name a service that describes itself.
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
