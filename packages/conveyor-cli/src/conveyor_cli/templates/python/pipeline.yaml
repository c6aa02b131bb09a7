apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: $name}
spec: {source: orders, steps: [priced], sink: sales}
