apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: job}
spec:
  delivery: exactly-once
  stages:
    - id: flights
      source: connector/files
      config:
        path: "$JOB_INPUT/flights.csv"
        nullValues: [""]
        types:
          year: integer
          month: integer
          day: integer
          dep_time: integer
          sched_dep_time: integer
          dep_delay: integer
          arr_time: integer
          sched_arr_time: integer
          arr_delay: integer
          flight: integer
          air_time: integer
          distance: integer
          hour: integer
          minute: integer
          time_hour: time
    - {id: warehouse, sink: connector/postgres, config: {url: "$JOB_URL", table: flights}}
