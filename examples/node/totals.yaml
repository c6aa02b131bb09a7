apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: totals}
spec: {delivery: exactly-once, source: sales, steps: [priced, counted], sink: totals}
