# Read the 2013 flights from New York, drop cancelled ones, add names, and write them to SQLite.
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: flights}
spec:
  delivery: exactly-once    # The source has stable offsets and the sink has a destination.
  stages:
    - {id: flights,        source: flights}
    - {id: drop-cancelled, transform: drop-cancelled}
    - id: enrich
      transform: enrich
      parallelism: 2
      retry: {attempts: 5, backoff: 100ms, max: 10s, jitter: 0.2}
    - {id: warehouse,      sink: warehouse}
  edges:
    - {from: flights, to: drop-cancelled}
    - {from: drop-cancelled, to: enrich}
    - {from: enrich, to: warehouse}
