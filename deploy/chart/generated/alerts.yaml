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
      summary: Prometheus reaches no router, so no other router alert can fire.
  - alert: ConveyorNoLeader
    expr: min(conveyor_router_has_leader{conveyor="NAMESPACE/RELEASE"}) == 0
    for: 1m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: Without a leader, applies fail and failed sidecars are not replaced.
  - alert: ConveyorRouterDisk
    expr: conveyor_router_disk_hindered{conveyor="NAMESPACE/RELEASE"} == 1
    for: 1m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A router's disk is full or unresponsive.
  - alert: ConveyorRouterMissing
    expr: count(conveyor_router_has_leader{conveyor="NAMESPACE/RELEASE"}) < max(conveyor_raft_members{conveyor="NAMESPACE/RELEASE"})
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A router is down. Another failure may cost the quorum.
  - alert: ConveyorBackupOld
    expr: max(conveyor_router_backup_age_seconds{conveyor="NAMESPACE/RELEASE"}) > 3600 or max(conveyor_router_documents_age_seconds{conveyor="NAMESPACE/RELEASE"})
      > 300
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: Automatic backups are failing. The leader's log has the cause.
  - alert: ConveyorCheckpoints
    expr: max by (pipeline) (conveyor_router_checkpoint_failing{conveyor="NAMESPACE/RELEASE"} + conveyor_router_checkpoint_overdue{conveyor="NAMESPACE/RELEASE"})
      > 0
    for: 15m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: Scheduled checkpoints are failing or overdue. Run conveyor why PIPELINE.
  - alert: ConveyorElections
    expr: sum(increase(conveyor_raft_elections_won_total{conveyor="NAMESPACE/RELEASE"}[1h])) > 3
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: 'Frequent elections: the routers'' machines or network are too slow.'
  - alert: ConveyorSidecarCutOff
    expr: conveyor_sidecar_table_age_seconds{conveyor="NAMESPACE/RELEASE"} > 60
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A sidecar cannot reach any router.
  - alert: ConveyorDeadLetters
    expr: sum by (pipeline, stage) (increase(conveyor_stage_records_dead_total{conveyor="NAMESPACE/RELEASE"}[10m])) > 0
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: Records became dead letters. Run conveyor dlq ls PIPELINE.
  - alert: ConveyorPolicyBlocks
    expr: max by (pipeline, stage, policy) (conveyor_router_policy_impact{conveyor="NAMESPACE/RELEASE"}) == 3
    for: 2m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A policy, such as an open circuit breaker, has stopped a stage. Run conveyor why PIPELINE.
  - alert: ConveyorPolicyWarning
    expr: max by (pipeline, stage, policy) (conveyor_router_policy_impact{conveyor="NAMESPACE/RELEASE"} == 1)
    for: 15m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A policy, such as a canary that was rolled back, needs attention. Run conveyor why PIPELINE.
  - alert: ConveyorBehind
    expr: time() - min by (pipeline, stage) (conveyor_stage_watermark_seconds{conveyor="NAMESPACE/RELEASE"}) > 900
    for: 5m
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: A stage's watermark lags behind the current time.
  - alert: ConveyorLostOnTheWay
    expr: increase(conveyor_edge_disagreements_total{conveyor="NAMESPACE/RELEASE"}[1h]) > 0
    labels:
      severity: warning
      conveyor: NAMESPACE/RELEASE
    annotations:
      summary: Records were lost in transit and resent. Run conveyor audit PIPELINE.
