# What a Pipeline is in Kubernetes. Written by tools/deployment.py.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pipelines.conveyor.dev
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
            description: 'Stages and edges, or the short form: `source`, `steps` and `sink`.'
            properties:
              delivery:
                type: string
                description: '`at-least-once`: a record may come again after a failure. `effectively-once`: its effect does
                  not, because sources and sinks declare what that needs. `exactly-once`: sinks commit it together with the
                  note that it is written, and write no record again. Default: at-least-once.'
                enum:
                - at-least-once
                - effectively-once
                - exactly-once
              maxOutage:
                type: string
                description: 'With `exactly-once`: the longest outage of a sink or its target after which the pipeline is
                  to go on by itself; 1h without it. A target that commits in two phases has to keep what is prepared for
                  longer. Range: 1s to 365d.'
                pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
              enabled:
                type: boolean
                description: 'With `false` the pipeline drains and stops. It goes on from its positions when it is enabled
                  again. Default: true.'
              stages:
                type: array
                description: 'The nodes, 1 to 256: at least a source and a sink.'
                maxItems: 256
                minItems: 1
                items:
                  type: object
                  description: 'A node of a pipeline: one service, named by exactly one of the four kinds.'
                  properties:
                    id:
                      type: string
                      description: The stage's name, unique in the pipeline; edges, status and dead letters use it.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    source:
                      type: string
                      description: The source that brings records here.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    transform:
                      type: string
                      description: The transform that is given each record and returns any number.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    sink:
                      type: string
                      description: The sink that writes the records; they end here.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    lookup:
                      type: string
                      description: The lookup that is asked for each record's key; what it finds is added to the record's
                        headers.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    parallelism:
                      type: integer
                      description: 'Instances that are wanted. Without it: all that are registered, or one if the service
                        has a static `endpoint`. With fewer registered the pipeline runs and says so.'
                      minimum: 1
                      maximum: 1024
                    retry:
                      type: object
                      description: What happens to records that the service fails on. Not for sources, which are asked again
                        until they can read.
                      properties:
                        attempts:
                          type: integer
                          description: 'Deliveries of a record, the first included. After the last one has failed the record
                            becomes a dead letter. A service that is away or busy costs none. Default: 5.'
                          minimum: 1
                          maximum: 100
                        backoff:
                          type: string
                          description: 'Pause before the second delivery; it doubles with each further one. Range: 1ms to
                            1h. Default: 100ms.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        max:
                          type: string
                          description: 'The longest pause, also where a service asks for a longer one; not below `backoff`.
                            Range: 1ms to 1h. Default: 10s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        jitter:
                          type: number
                          description: 'Share by which a pause is longer or shorter at random, so that records which failed
                            together do not all come back together. Default: 0.2.'
                          minimum: 0
                          maximum: 1
                    config:
                      type: object
                      description: Texts that the service is given with every call (`ctx.config` in Python), over those of
                        its document.
                      maxProperties: 256
                      additionalProperties:
                        x-kubernetes-preserve-unknown-fields: true
                    timeout:
                      type: string
                      description: 'How long a call with one record may take before it has failed and is tried again; one
                        with several has twice the time. Without it: the document''s, else what the service says of itself,
                        else 30s. Not for sources. Range: 1ms to 10m.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    batch:
                      type: object
                      description: How much one call carries, over what the service's document says. Not for sources.
                      properties:
                        records:
                          type: integer
                          description: Records in one call at most; 2000 if neither stage nor document says. The service's
                            own limit holds where it is lower.
                          minimum: 1
                          maximum: 10000
                        bytes:
                          type: string
                          description: 'Bytes of records in one call at most; 1MiB if neither stage nor document says. A larger
                            record travels alone. Range: 1B to 4032KiB.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
                        linger:
                          type: string
                          description: 'Accepted and without effect: a sidecar finds out itself what is worth waiting for,
                            and for how long. Range: 0ms to 60s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    cache:
                      type: string
                      description: 'Of a lookup: how long an answer is used for later records with the same key. Without it
                        each call asks anew. Range: 0ms to 1d.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    miss:
                      type: string
                      description: 'Of a lookup: what happens to a record whose key has no value. `pass` (as without it):
                        it goes on as it is. `retry`: it is tried again as after a failure. `dead-letter`: it becomes one
                        at once.'
                      enum:
                      - pass
                      - retry
                      - dead-letter
                    watermark:
                      type: object
                      description: 'Of a source: what is expected of the event times of its records.'
                      properties:
                        maxOutOfOrderness:
                          type: string
                          description: 'How much older than one before it in its partition a record may be. The watermark
                            stays so far behind the newest record; what is older still is late. Range: 0ms to 7d. Default:
                            5s.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                        idleTimeout:
                          type: string
                          description: 'A partition without a record for so long does not hold the watermark, until it has
                            one again. Range: 1s to 366d. Default: 1m.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    abandonDatabase:
                      x-kubernetes-preserve-unknown-fields: true
                    renamedFrom:
                      type: string
                      description: The stage's previous `id`. Its state, positions, deduplication records and dead letters
                        are carried over. You can remove the key once the change is applied.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                  required:
                  - id
              edges:
                type: array
                description: The arrows between stages, at most 1024. Without them each stage leads to the next.
                maxItems: 1024
                items:
                  type: object
                  description: An arrow from one stage to another; at most one for each pair.
                  properties:
                    from:
                      type: string
                      description: The id of the stage that sends.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    to:
                      type: string
                      description: The id of the stage that receives.
                      pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
                    when:
                      type: string
                      description: Which records the edge takes, such as `type == "order" && headers["region"] != "eu"`; without
                        it all of them. After `cel:` an expression in CEL.
                      maxLength: 4096
                      minLength: 1
                    order:
                      type: string
                      description: 'What order is kept. `none`: any instance takes the next records. `key`: records with equal
                        keys go to one instance, one after another. `partition`: so do those of one source partition. Default:
                        none.'
                      enum:
                      - none
                      - key
                      - partition
                    slow:
                      type: string
                      description: 'What happens when the consumer does not keep up. `block`: the producer waits. `spill`:
                        records wait on disk. `dead-letter`: they become dead letters. `drop`: they are lost. Default: block.'
                      enum:
                      - block
                      - spill
                      - dead-letter
                      - drop
                    spill:
                      type: object
                      description: 'Bounds of `slow: spill`.'
                      properties:
                        bytes:
                          type: string
                          description: 'Disk that the edge may take at each instance of its producer. When it is full, the
                            edge blocks. Range: 64KiB to 1024GiB. Default: 1GiB.'
                          pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
                    deadLetterAfter:
                      type: string
                      description: 'With `slow: dead-letter`: how long a record may be on the edge before it becomes one;
                        10m without it. Range: 1s to 7d.'
                      pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                    allowLoss:
                      type: boolean
                      description: 'Consent that `slow: drop` needs. Default: false.'
                  required:
                  - from
                  - to
              deadLetters:
                type: object
                description: How long and how many dead letters are kept.
                properties:
                  keep:
                    type: string
                    description: 'Age at which a dead letter is removed. Range: 1s to 366d. Default: 7d.'
                    pattern: ^\s*([0-9]{1,15}(\.0{1,6})?ms|[0-9]{1,15}(\.[0-9]{1,6})?(s|m|h|d))\s*$
                  bytes:
                    type: string
                    description: 'Disk that the pipeline''s dead letters may take on each sidecar. When it is full, the stage
                      that has another one blocks; nothing is dropped. Range: 64KiB to 1024GiB. Default: 1GiB.'
                    pattern: ^\s*([0-9]{1,15}(\.0{1,6})?B|[0-9]{1,15}(\.[0-9]{1,6})?(KiB|MiB|GiB))\s*$
              source:
                type: string
                description: 'Short form: the source that the stages begin with.'
                pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              steps:
                type: array
                description: 'Short form: transforms between source and sink, in their order.'
                items:
                  type: string
                  pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              sink:
                type: string
                description: 'Short form: the sink that the stages end with.'
                pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
              renamedFrom:
                type: object
                description: 'Short form: the previous name of each renamed source, step or sink, by its new name.'
                additionalProperties:
                  type: string
                  pattern: ^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$
          status:
            type: object
            properties:
              phase:
                type: string
                description: What `conveyor get pipelines` says.
              version:
                type: integer
                description: How often the document has changed.
              since:
                type: string
                format: date-time
                description: When the phase or the document changed last.
              reason:
                type: string
                description: Why the pipeline waits, or the routers refuse it.
              observedGeneration:
                type: integer
                description: The generation of this object that the status is about.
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
