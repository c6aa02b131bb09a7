apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sinks}
spec:
  delivery: exactly-once
  stages:
    - {id: stores, source: stores}
    - {id: items, transform: items}
    - {id: held, sink: collect}
    - {id: sqlite, sink: picky}
    - {id: postgresql, sink: to-postgresql}
    - {id: files, sink: to-files}
    - {id: objects, sink: to-objects}
    - {id: delta, sink: to-delta}
    - {id: kafka, sink: to-kafka}
    - {id: two-phase, sink: to-exports}
  edges:
    - {from: stores, to: items}
    - {from: items, to: held}
    - {from: items, to: sqlite}
    - {from: items, to: postgresql}
    - {from: items, to: files}
    - {from: items, to: objects}
    - {from: items, to: delta}
    - {from: items, to: kafka}
    - {from: items, to: two-phase}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: sqlite-state}
spec:
  delivery: exactly-once
  stages:
    - {id: sales, source: sales}
    - {id: update, transform: sqlite-state}
    - {id: written, sink: collect}
    - {id: held, sink: collect}
  edges:
    - {from: sales, to: update, order: partition}
    - {from: update, to: written}
    - {from: update, to: held}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: postgresql-state}
spec:
  delivery: exactly-once
  stages:
    - {id: sales, source: sales}
    - {id: update, transform: postgresql-state}
    - {id: written, sink: collect}
    - {id: held, sink: collect}
  edges:
    - {from: sales, to: update, order: partition}
    - {from: update, to: written}
    - {from: update, to: held}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: logged-state}
spec:
  delivery: exactly-once
  stages:
    - {id: sales, source: sales}
    - {id: update, transform: logged-state}
    - {id: written, sink: collect}
    - {id: held, sink: collect}
  edges:
    - {from: sales, to: update, order: partition}
    - {from: update, to: written}
    - {from: update, to: held}
