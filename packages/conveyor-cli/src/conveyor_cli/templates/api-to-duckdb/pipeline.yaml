apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: $name}
spec:
  stages:
    - id: api
      source: connector/http
      config:
        url: http://localhost:8000/tickets-1.json
        # auth: {token: "${env:API_TOKEN}"}
        records: data
        paging: {type: link, next: next}
        interval: 1m
    - id: typed
      transform: connector/map
      config:
        steps:
          - cast: {updated_at: time}
    - id: table
      sink: connector/duckdb
      config: {path: support.duckdb, table: tickets, mode: upsert, key: [id]}
  edges:
    - {from: api, to: typed, order: partition}
    - {from: typed, to: table, order: partition}
