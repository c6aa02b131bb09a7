groups:
- name: conveyor
  rules:
  - alert: ConveyorNoRouter
    expr: absent(conveyor_router_has_leader{conveyor="NAMESPACE/RELEASE"})
    for: 2m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: none answers Prometheus, so no other alarm about them can fire
  - alert: ConveyorNoLeader
    expr: min(conveyor_router_has_leader{conveyor="NAMESPACE/RELEASE"}) == 0
    for: 1m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: nothing can be declared, and nobody takes a dead sidecar's place
  - alert: ConveyorRouterDisk
    expr: conveyor_router_disk_hindered{conveyor="NAMESPACE/RELEASE"} == 1
    for: 1m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: full, or it does not answer
  - alert: ConveyorRouterMissing
    expr: count(conveyor_router_has_leader{conveyor="NAMESPACE/RELEASE"}) < max(conveyor_raft_members{conveyor="NAMESPACE/RELEASE"})
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: one more, and there may be no majority
  - alert: ConveyorBackupOld
    expr: max(conveyor_router_backup_age_seconds{conveyor="NAMESPACE/RELEASE"}) > 3600 or max(conveyor_router_documents_age_seconds{conveyor="NAMESPACE/RELEASE"})
      > 300
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: of the state outside of the cluster; the leader's log says why
  - alert: ConveyorElections
    expr: sum(increase(conveyor_raft_elections_won_total{conveyor="NAMESPACE/RELEASE"}[1h])) > 3
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: the machines or the network between routers are too slow
  - alert: ConveyorSidecarCutOff
    expr: conveyor_sidecar_table_age_seconds{conveyor="NAMESPACE/RELEASE"} > 60
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: no router confirms its table
  - alert: ConveyorDeadLetters
    expr: sum by (pipeline, stage) (increase(conveyor_stage_records_dead_total{conveyor="NAMESPACE/RELEASE"}[10m])) > 0
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: 'look at them: conveyor dlq ls PIPELINE'
  - alert: ConveyorBehind
    expr: time() - min by (pipeline, stage) (conveyor_stage_watermark_seconds{conveyor="NAMESPACE/RELEASE"}) > 900
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: in event time; take what your data may be late
  - alert: ConveyorLostOnTheWay
    expr: increase(conveyor_edge_disagreements_total{conveyor="NAMESPACE/RELEASE"}[1h]) > 0
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: 'and sent again: conveyor audit PIPELINE'
