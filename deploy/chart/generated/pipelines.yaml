apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pipelines.conveyor.dev
  annotations:
    helm.sh/resource-policy: keep
spec:
  group: conveyor.dev
  scope: Namespaced
  names:
    kind: Pipeline
    listKind: PipelineList
    plural: pipelines
    singular: pipeline
  versions:
  - name: v1
    served: true
    storage: true
    schema:
      openAPIV3Schema:
        type: object
        required:
        - spec
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
            properties:
              name:
                type: string
                pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
          spec:
            type: object
            description: 'Definition of the pipeline: either `stages` and `edges`, or the short form with `source`, `steps`
              and `sink`.'
            properties:
              delivery:
                type: string
                description: 'Delivery guarantee: with `at-least-once`, records may be redelivered after a failure; `effectively-once`
                  makes redelivery harmless by requiring stable source offsets and idempotent sinks. With `exactly-once`,
                  sinks commit each record together with a deduplication record and never write it twice. Default: at-least-once.'
                enum:
                - at-least-once
                - effectively-once
                - exactly-once
              maxOutage:
                type: string
                description: 'With `exactly-once`, the longest outage of a sink or its destination from which the pipeline
                  must recover automatically (default 1h). A two-phase commit destination must retain prepared transactions
                  for longer than this. Range: 1s to 365d.'
                pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
              enabled:
                type: boolean
                description: 'Set to `false` to drain and pause the pipeline. When enabled again, it resumes from its committed
                  positions. Default: true.'
              stages:
                type: array
                description: The 1 to 256 stages of the pipeline, including at least one source and one sink.
                maxItems: 256
                minItems: 1
                items:
                  type: object
                  description: 'A pipeline step that runs one service: a source, transform, sink or lookup.'
                  properties:
                    id:
                      type: string
                      description: ID of the stage, unique within the pipeline. Edges, status output and dead letters refer
                        to the stage by this ID.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    source:
                      type: string
                      description: Name of the source service, which reads records into the pipeline, or `connector/TYPE`.
                      pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    transform:
                      type: string
                      description: Name of the transform service, which receives each record and emits zero or more records,
                        or `connector/TYPE`.
                      pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    sink:
                      type: string
                      description: Name of the sink service, which writes records to their destination, or `connector/TYPE`.
                      pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    lookup:
                      type: string
                      description: Name of the lookup service, which is queried with each record's key. The result is added
                        to the record's headers.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    parallelism:
                      type: integer
                      description: Desired number of instances; if fewer are registered, the pipeline runs with those and
                        reports the shortfall. Defaults to all registered instances, or to one for a connector and for a service
                        with a static `endpoint`.
                      minimum: 1
                      maximum: 1024
                    loadBalancing:
                      type: object
                      description: How records, keys or source partitions are divided among the instances.
                      properties:
                        strategy:
                          type: string
                          description: '`least-loaded`, `weighted` or `latency` for unordered edges into the stage, or `consistent-hash`
                            for ordered ones. By default, unordered records follow the weights as far as the instances keep
                            up, and keys are divided evenly.'
                          enum:
                          - least-loaded
                          - weighted
                          - latency
                          - consistent-hash
                        preferOwnZone:
                          type: boolean
                          description: Whether unordered edges into the stage send to instances in the sender's zone while
                            those keep up. Defaults to true.
                        zones:
                          type: array
                          description: The zones that get the stage's work. Instances in other zones are a fallback.
                          maxItems: 64
                          minItems: 1
                          items:
                            x-kubernetes-preserve-unknown-fields: true
                        partitionZones:
                          type: object
                          description: For sources, the zone that should read each partition, by its name or a pattern such
                            as `eu-*`. The longest matching pattern applies, and overrides `zones`.
                          maxProperties: 64
                          additionalProperties:
                            x-kubernetes-preserve-unknown-fields: true
                    version:
                      x-kubernetes-preserve-unknown-fields: true
                    canary:
                      type: object
                      description: Send a share of the records to another version of the service, and promote it or roll it
                        back by its error rate and latency. Requires `version`.
                      properties:
                        version:
                          x-kubernetes-preserve-unknown-fields: true
                        share:
                          type: string
                          description: 'Share of the records that the canary receives. On an ordered edge, the share of the
                            keys or partitions. Default: 10%.'
                          pattern: ^(100(\.0{1,3})?|[0-9]{1,2}(\.[0-9]{1,3})?) ?%$
                        duration:
                          type: string
                          description: 'How long the canary must run before it passes. It can be rolled back at any time.
                            Range: 1s to 7d. Default: 5m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        minRecords:
                          type: integer
                          description: 'Number of records that the canary must process before it passes. Default: 100.'
                          minimum: 1
                          maximum: 1000000000
                        maxErrorIncrease:
                          type: string
                          description: 'Percentage points by which the canary''s error rate may exceed the stable version''s.
                            Default: 1%.'
                          pattern: ^(100(\.0{1,3})?|[0-9]{1,2}(\.[0-9]{1,3})?) ?%$
                        maxSlowdown:
                          type: number
                          description: 'Factor by which the canary may be slower than the stable version. Default: 2.0.'
                          minimum: 1
                          maximum: 1000
                        maxLatency:
                          type: string
                          description: 'Limit on the canary''s typical time per record, regardless of the stable version''s.
                            Range: 1ms to 10m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        promotion:
                          type: string
                          description: 'With `automatic`, a canary that passes receives all records. With `manual`, it keeps
                            its share until you change the stage''s `version`. Default: automatic.'
                          enum:
                          - automatic
                          - manual
                      required:
                      - version
                    match:
                      type: object
                      description: For connectors, the hosts that may run the stage. Its labels override those of the service
                        document key by key.
                      properties:
                        labels:
                          type: object
                          description: Labels that a host must have, with these values.
                          maxProperties: 64
                          additionalProperties:
                            x-kubernetes-preserve-unknown-fields: true
                    retry:
                      type: object
                      description: Retry policy for records that the service fails to process. Does not apply to sources,
                        which are retried until they can read.
                      properties:
                        attempts:
                          type: integer
                          description: 'Maximum number of delivery attempts, including the first, after which the record is
                            dead-lettered. Calls to an unavailable or busy service do not count. Default: 5.'
                          minimum: 1
                          maximum: 100
                        backoff:
                          type: string
                          description: 'Delay before the first retry. It doubles with each further retry. Range: 1ms to 1h.
                            Default: 100ms.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        max:
                          type: string
                          description: 'Maximum delay between attempts, even if the service requests a longer one. Must be
                            at least `backoff`. Range: 1ms to 1h. Default: 10s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        jitter:
                          type: number
                          description: 'Fraction by which each delay is randomly lengthened or shortened, so that records
                            that failed together are not all retried together. Default: 0.2.'
                          minimum: 0
                          maximum: 1
                    circuitBreaker:
                      type: object
                      description: Stops the stage and holds its records while nearly all of them fail. Enabled by default.
                      properties:
                        enabled:
                          type: boolean
                          description: 'If false, every record that runs out of attempts is dead-lettered, even during an
                            outage. Default: true.'
                        failures:
                          type: integer
                          description: 'Number of consecutive records that may run out of attempts without opening the breaker.
                            Default: 10.'
                          minimum: 1
                          maximum: 100000
                        hold:
                          type: string
                          description: 'Interval at which an open breaker dead-letters some records, in case the records are
                            at fault and not the service. Defaults to 1m, or to 30m if the instance has processed no record
                            since its service started, as after a bad deploy. Range: 1s to 366d.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    retryBudget:
                      type: object
                      description: Limits retries to a fraction of the successful records. If unset, only `retry` applies.
                      properties:
                        ratio:
                          type: number
                          description: 'Retries that each successful record earns. Default: 0.2.'
                          minimum: 0
                          maximum: 100
                        minPerSecond:
                          type: integer
                          description: 'Retries per second that are allowed in addition, even if no record succeeds. Default:
                            10.'
                          minimum: 1
                          maximum: 1000000
                    slowStart:
                      type: object
                      description: Gives a new or recovered instance a reduced share of the records at first.
                      properties:
                        window:
                          type: string
                          description: 'Time in which the instance''s share grows from a tenth to its full size. Range: 1s
                            to 1h. Default: 30s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    config:
                      type: object
                      description: String settings passed to the service with every call (`ctx.config` in Python), or a connector's
                        settings, which may be nested. They override the `config` of the service document by top-level key.
                      maxProperties: 256
                      additionalProperties:
                        x-kubernetes-preserve-unknown-fields: true
                    timeout:
                      type: string
                      description: 'Timeout of a single-record call, doubled for a batch; a call that times out is retried
                        (does not apply to sources). Defaults to the service document''s timeout, then the service''s own,
                        then 30s. Range: 1ms to 10m.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    batch:
                      type: object
                      description: Size limits of one call, which override those of the service document. Does not apply to
                        sources.
                      properties:
                        records:
                          type: integer
                          description: Maximum number of records per call; the service's own limit applies if it is lower.
                            Defaults to 2000 if neither the stage nor the service document sets it.
                          minimum: 1
                          maximum: 10000
                        bytes:
                          type: string
                          description: 'Maximum total size of the records in one call; a larger record is sent alone. Defaults
                            to 1MiB if neither the stage nor the service document sets it. Range: 1B to 4032KiB.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
                        linger:
                          type: string
                          description: 'Accepted but ignored. The sidecar decides automatically how long to wait for a batch
                            to fill. Range: 0ms to 60s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    rateLimit:
                      type: string
                      description: Maximum rate at which all instances together receive records, including retries, such as
                        `40/s` or `100/15m`; `10 batches/s` counts batches instead. Not allowed in sources.
                      pattern: ^([0-9]{1,9})( records?| batch| batches)?/([1-9][0-9]{0,4})?(s|m|min|h|d)$
                    rateLimitGroup:
                      type: string
                      description: Name under which stages of any pipeline in the namespace share one `rateLimit`. If their
                        rates differ, the lowest applies.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    shadow:
                      type: object
                      description: For stateless transforms, another version that receives copies of the records, for `conveyor
                        compare`. Requires `version`.
                      properties:
                        version:
                          x-kubernetes-preserve-unknown-fields: true
                        share:
                          type: string
                          description: 'Share of the records to copy. Copies that the shadow cannot keep up with are dropped.
                            Default: 100%.'
                          pattern: ^(100(\.0{1,3})?|[0-9]{1,2}(\.[0-9]{1,3})?) ?%$
                        config:
                          type: object
                          description: String settings for the shadow only, which override the stage's `config` key by key.
                          maxProperties: 256
                          additionalProperties:
                            x-kubernetes-preserve-unknown-fields: true
                      required:
                      - version
                    cache:
                      type: string
                      description: 'For lookups, how long a result is reused for later records with the same key. If unset,
                        results are not cached between calls. Range: 0ms to 1d.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    miss:
                      type: string
                      description: For lookups, what to do with a record whose key has no value. `pass` (the default) forwards
                        it unchanged, `retry` treats the miss as a failure and retries, and `dead-letter` dead-letters it
                        immediately.
                      enum:
                      - pass
                      - retry
                      - dead-letter
                    watermark:
                      type: object
                      description: For sources, how the watermark is derived from the event times of the records.
                      properties:
                        maxOutOfOrderness:
                          type: string
                          description: 'How far the watermark lags behind the newest event time in a partition. A record that
                            is older than the watermark is late. Range: 0ms to 7d. Default: 5s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        idleTimeout:
                          type: string
                          description: 'Time without records after which a partition is idle and no longer holds back the
                            watermark. The partition counts again from its next record. Range: 1s to 366d. Default: 1m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    autoscale:
                      type: object
                      description: Publish the number of replicas that the stage needs, for KEDA or another autoscaler. Not
                        allowed in sources.
                      properties:
                        min:
                          type: integer
                          description: 'Minimum number of replicas. Default: 1.'
                          minimum: 1
                          maximum: 1024
                        max:
                          type: integer
                          description: Maximum number of replicas. The stage's `parallelism` applies if it is lower.
                          minimum: 1
                          maximum: 1024
                        utilization:
                          type: number
                          description: 'Fraction of the time for which the handlers should be busy after scaling. Default:
                            0.7.'
                          minimum: 0.1
                          maximum: 0.9
                        catchUp:
                          type: string
                          description: 'Time within which the added replicas should clear a backlog. Range: 1s to 1d. Default:
                            5m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        window:
                          type: string
                          description: 'How long the load is measured for each decision. Range: 1s to 1h. Default: 30s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        scaleDownAfter:
                          type: string
                          description: 'How long the stage must have needed fewer replicas before the number is reduced. Range:
                            1s to 1d. Default: 5m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                      required:
                      - max
                    rebalance:
                      type: object
                      description: For sources, limits on moving partitions between healthy instances.
                      properties:
                        delay:
                          type: string
                          description: 'How long a new instance must be registered before it takes partitions from others.
                            The first assignment also waits until one instance has been registered for this long. Range: 0ms
                            to 1h. Default: 0s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        maxMoves:
                          type: integer
                          description: Maximum number of partitions that move in one round. If unset, all move at once.
                          minimum: 1
                          maximum: 100000
                        every:
                          type: string
                          description: 'Minimum time between the starts of two rounds. A round always waits for the previous
                            one to finish. Range: 0ms to 1d. Default: 0s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        freeze:
                          type: boolean
                          description: 'Set to `true` to leave partitions with their healthy owners, however uneven that is.
                            Default: false.'
                    abandonDatabase:
                      x-kubernetes-preserve-unknown-fields: true
                    renamedFrom:
                      type: string
                      description: Previous `id` of the stage, whose state, positions, deduplication records and dead letters
                        are carried over. You can remove the key once the change is applied.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                  required:
                  - id
              edges:
                type: array
                description: Up to 1024 connections between stages. If omitted, each stage is connected to the next one in
                  the list.
                maxItems: 1024
                items:
                  type: object
                  description: A connection from one stage to another. Each pair of stages has at most one edge.
                  properties:
                    from:
                      type: string
                      description: ID of the upstream stage.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    to:
                      type: string
                      description: ID of the downstream stage.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    when:
                      type: string
                      description: Condition that selects the records for this edge, such as `type == "order" && headers["region"]
                        != "eu"`, or a CEL expression prefixed with `cel:`. If unset, the edge carries all records.
                      maxLength: 4096
                      minLength: 1
                    order:
                      type: string
                      description: 'Ordering guarantee of the edge. With `none`, any instance may receive any record; with
                        `key` or `partition`, records with the same key or source partition go to one instance in order. Default:
                        none.'
                      enum:
                      - none
                      - key
                      - partition
                    slow:
                      type: string
                      description: 'What to do when the downstream stage cannot keep up. `block` applies backpressure, `spill`
                        buffers records on disk, `dead-letter` dead-letters them, and `drop` discards them. Default: block.'
                      enum:
                      - block
                      - spill
                      - dead-letter
                      - drop
                    spill:
                      type: object
                      description: 'Disk limit for `slow: spill`.'
                      properties:
                        bytes:
                          type: string
                          description: 'Maximum disk space that the edge may use at each upstream instance. At the limit,
                            the edge applies backpressure. Range: 64KiB to 1024GiB. Default: 1GiB.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
                    deadLetterAfter:
                      type: string
                      description: 'With `slow: dead-letter`, how long a record may remain on the edge before it is dead-lettered.
                        Defaults to 10m. Range: 1s to 7d.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    allowLoss:
                      type: boolean
                      description: 'Confirm that this edge may lose records. Required for `slow: drop`. Default: false.'
                  required:
                  - from
                  - to
              deadLetters:
                type: object
                description: Retention time and disk limit for dead letters.
                properties:
                  keep:
                    type: string
                    description: 'How long a dead letter is retained before it is deleted. Range: 1s to 366d. Default: 7d.'
                    pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                  bytes:
                    type: string
                    description: 'Maximum disk space for the pipeline''s dead letters on each sidecar. At the limit, a stage
                      that needs to dead-letter a record blocks, so nothing is dropped. Range: 64KiB to 1024GiB. Default:
                      1GiB.'
                    pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
              checkpoints:
                type: object
                description: Schedule on which the cluster saves the pipeline's positions and state. If unset, checkpoints
                  are taken only on request.
                properties:
                  every:
                    type: string
                    description: 'Time from the end of one checkpoint to the start of the next. A checkpoint is skipped if
                      the pipeline is not running or has read nothing new. Range: 1s to 366d.'
                    pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                  keep:
                    type: integer
                    description: 'Number of scheduled checkpoints to retain. Manual checkpoints are never deleted. Default:
                      24.'
                    minimum: 1
                    maximum: 1000
                  to:
                    x-kubernetes-preserve-unknown-fields: true
                required:
                - every
              source:
                type: string
                description: In the short form, the name of the source service.
                pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              steps:
                type: array
                description: In the short form, the names of the transforms between the source and the sink, in order.
                items:
                  type: string
                  pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              sink:
                type: string
                description: In the short form, the name of the sink service.
                pattern: ^(connector/)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              renamedFrom:
                type: object
                description: In the short form, a mapping from the new name of each renamed source, step or sink to its previous
                  name.
                additionalProperties:
                  type: string
                  pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
          status:
            type: object
            properties:
              phase:
                type: string
                description: The pipeline's phase, as in `conveyor get pipelines`.
              version:
                type: integer
                description: The pipeline's version, which increases with each change.
              since:
                type: string
                format: date-time
                description: When the phase or the document last changed.
              reason:
                type: string
                description: Why the pipeline is waiting, or why the routers rejected it.
              observedGeneration:
                type: integer
                description: The generation of this object that the status describes.
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Phase
      type: string
      jsonPath: .status.phase
    - name: Version
      type: integer
      jsonPath: .status.version
    - name: Since
      type: date
      jsonPath: .status.since
    - name: Reason
      type: string
      jsonPath: .status.reason
