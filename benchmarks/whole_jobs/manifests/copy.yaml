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
        columns: [carrier, flight, origin, dest, dep_delay, time_hour]
        types: {flight: integer, dep_delay: integer, time_hour: time}
    - id: flown
      transform: connector/map
      config:
        steps:
          - filter: "cel: value.dep_delay != null"
    - {id: archive, sink: connector/files, config: {path: "$JOB_OUTPUT", format: parquet}}
