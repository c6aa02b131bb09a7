apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: job}
spec:
  delivery: exactly-once
  stages:
    - id: flights
      source: connector/files
      config:
        path: "$JOB_INPUT/flights.jsonl"
        columns: [origin, dep_delay, time_hour]
        eventTime: time_hour
    - id: per-hour
      transform: connector/sql
      config:
        query: >
          SELECT origin, time_bucket(INTERVAL '1 hour', time_hour) AS window_start,
            count(*) AS flights, sum(dep_delay) AS minutes, max(dep_delay) AS worst
          FROM input WHERE dep_delay IS NOT NULL GROUP BY ALL
    - {id: hours, sink: connector/files, config: {path: "$JOB_OUTPUT", format: jsonl}}
