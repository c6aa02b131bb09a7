# Departure delays by airport and hour in 2013, joined with the weather.
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: delays}
spec:
  delivery: exactly-once    # The windows compute sums, so duplicates would skew them.
  stages:
    - id: flights
      source: flights
      config: {event_time: time_hour}
      watermark: {maxOutOfOrderness: 24h}   # The file is sorted by day, then by actual departure.
    - {id: weather, source: weather}
    - {id: drop-cancelled, transform: drop-cancelled}
    - {id: per-hour, transform: per-hour}
    - {id: add-weather, transform: add-weather}
    - {id: delays, sink: delays}
  edges:
    - {from: flights, to: drop-cancelled}
    - {from: drop-cancelled, to: per-hour}
    - {from: per-hour, to: add-weather}
    - {from: weather, to: add-weather}
    - {from: add-weather, to: delays}
