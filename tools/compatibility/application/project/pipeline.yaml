apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: cuts}
spec:
  stages:
    - {id: numbers, source: numbers}
    - {id: sums, transform: sums}
    - {id: table, sink: connector/sqlite, config: {path: sums.sqlite, table: sums}}
    - {id: held, sink: held}
  edges:
    - {from: numbers, to: sums}
    - {from: sums, to: table}
    - {from: numbers, to: held}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: windows}
spec:
  delivery: exactly-once
  stages:
    - id: sales
      source: connector/files
      config: {path: "inbox/*.jsonl", watch: true, interval: 100ms, settle: 10ms, eventTime: seen}
    - id: query
      transform: connector/sql
      config:
        query: SELECT hour(date_trunc('hour', seen)) AS hour, sum(cents) AS cents FROM sales GROUP BY date_trunc('hour', seen)
        closeWhenIdle: false
    - {id: table, sink: connector/sqlite, config: {path: hours.sqlite, table: hours}}
