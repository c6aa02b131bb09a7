apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: $name}
spec:
  delivery: exactly-once
  stages:
    - id: topic
      source: connector/kafka
      config:
        brokers: localhost:9092
        topic: orders
    - id: table
      sink: connector/postgres
      config:
        url: postgresql://postgres@localhost:5432/postgres
        password: ${env:PGPASSWORD}
        table: orders
