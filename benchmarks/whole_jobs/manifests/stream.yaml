apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: job}
spec:
  delivery: exactly-once
  stages:
    - id: flights
      source: connector/kafka
      config: {brokers: "$JOB_BROKERS", topic: flights, watch: "false"}
    - {id: warehouse, sink: connector/postgres, config: {url: "$JOB_URL", table: flights}}
