apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: go-shop}
spec:
  stages:
    - {id: orders, source: go-orders, config: {count: "1000"}}
    - {id: tax, transform: go-tax}
    - {id: archive, sink: go-archive}
