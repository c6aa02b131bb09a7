# One pipeline per query. All read the same events and write to the same table.
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: word-count}
spec: {delivery: exactly-once, source: nexmark, steps: [word-count], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: pass-through}
spec: {delivery: exactly-once, source: nexmark, steps: [pass-through], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: currency-conversion}
spec: {delivery: exactly-once, source: nexmark, steps: [currency-conversion], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: selection}
spec: {delivery: exactly-once, source: nexmark, steps: [selection], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: local-items}
spec: {delivery: exactly-once, source: nexmark, steps: [local-items], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: average-price}
spec:
  delivery: exactly-once
  stages:
    - {id: nexmark, source: nexmark}
    - {id: average-price, transform: average-price}
    - {id: results, sink: results}
  edges:                        # Ordering makes each category's last row its latest average.
    - {from: nexmark, to: average-price, order: partition}
    - {from: average-price, to: results, order: partition}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: hot-items}
spec: {delivery: exactly-once, source: nexmark, steps: [hot-items], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: highest-bid}
spec: {delivery: exactly-once, source: nexmark, steps: [highest-bid], sink: results}
---
apiVersion: conveyor/v1
kind: Pipeline
metadata: {name: new-sellers}
spec: {delivery: exactly-once, source: nexmark, steps: [new-sellers], sink: results}
