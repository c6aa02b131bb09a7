apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: java-shop}
spec:
  stages:
    - {id: orders, source: java-orders, config: {count: "1000"}}
    - {id: shipping, transform: java-shipping}
    - {id: archive, sink: java-archive}
