apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: $name}
spec:
  delivery: exactly-once
  stages:
    - id: files
      source: connector/files
      config: {path: "inbox/*.csv", format: csv, watch: true}
    - id: clean
      transform: connector/map
      config:
        steps:
          - cast: {id: integer, quantity: integer, cents: integer}
          - filter: "cel: value.quantity > 0"
          - drop: [card]
    - id: table
      sink: connector/sqlite
      config: {path: shop.sqlite, table: orders}
