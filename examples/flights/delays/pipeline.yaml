# How late flights left each airport in each hour of 2013, and what the weather was like.
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: delays}
spec:
  delivery: exactly-once    # windows add up, so a flight must not come twice
  stages:
    - id: flights
      source: flights
      config: {event_time: time_hour}
      watermark: {maxOutOfOrderness: 24h}   # the file has day after day, in the order of departure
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
