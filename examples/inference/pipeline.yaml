apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: inference}
spec: {source: departures, steps: [scored], sink: scores}
