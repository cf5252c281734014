# Run with: promtool test rules duet.rules.test.yml
#
# Each alert has tests in which it fires and in which it does not: for other nodes or namespaces, before its time, and after the
# problem is solved. The tests read the series ALERTS, which does not contain the texts of the alerts.
rule_files:
  - duet.rules.yml

tests:
  # Node a is down from the third to the tenth minute.
  - name: DuetNodeDown
    interval: 1m
    input_series:
      - series: 'up{job="duet", instance="a:7401"}'
        values: '1+0x2 0+0x6 1+0x10'
      - series: 'up{job="duet", instance="b:7401"}'
        values: '1+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetNodeDown", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetNodeDown", alertstate="firing", severity="critical", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetNodeDown", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetNodeDown", alertstate="firing"}'
        eval_time: 14m
        exp_samples: []

  # No node hears of node 3 from the third minute on. Only one node does not hear of node 2.
  - name: DuetPeerGone
    interval: 1m
    input_series:
      - series: 'duet_gossip_peer_alive{job="duet", instance="a:7401", peer="3"}'
        values: '1+0x2 0+0x8 1+0x10'
      - series: 'duet_gossip_peer_alive{job="duet", instance="b:7401", peer="3"}'
        values: '1+0x2 0+0x8 1+0x10'
      - series: 'duet_gossip_peer_alive{job="duet", instance="a:7401", peer="2"}'
        values: '0+0x20'
      - series: 'duet_gossip_peer_alive{job="duet", instance="c:7401", peer="2"}'
        values: '1+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetPeerGone", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetPeerGone", alertstate="firing", severity="critical", job="duet", peer="3"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetPeerGone", alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetPeerGone", alertstate="firing"}'
        eval_time: 15m
        exp_samples: []

  # Node a is never ready. Node b is ready after a minute.
  - name: DuetNodeNotReady
    interval: 1m
    input_series:
      - series: 'duet_ready{job="duet", instance="a:7401"}'
        values: '0+0x20'
      - series: 'duet_ready{job="duet", instance="b:7401"}'
        values: '0 1+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetNodeNotReady", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetNodeNotReady", alertstate="firing", severity="critical", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetNodeNotReady", alertstate="firing"}'
        eval_time: 1m
        exp_samples: []

  # The link between b and c is cut from the third to the tenth minute; d stops in the fifth.
  - name: DuetPeersMissing
    interval: 1m
    input_series:
      - series: 'duet_peers_connected{job="duet", instance="a:7401"}'
        values: '3+0x4 2+0x20'
      - series: 'duet_peers_connected{job="duet", instance="b:7401"}'
        values: '3+0x2 2 2 1+0x5 2+0x15'
      - series: 'duet_peers_connected{job="duet", instance="c:7401"}'
        values: '3+0x2 2 2 1+0x5 2+0x15'
      - series: 'duet_peers_connected{job="duet", instance="d:7401"}'
        values: '3+0x4 _x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetPeersMissing", alertstate="firing"}'
        eval_time: 9m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetPeersMissing", alertstate="firing", severity="warning", job="duet", instance="b:7401"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetPeersMissing", alertstate="firing", severity="warning", job="duet", instance="c:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetClockWrong", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetClockUnknown", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetPeersMissing", alertstate="firing"}'
        eval_time: 20m
        exp_samples: []

  - name: DuetSnapshotOld
    interval: 5m
    input_series:
      - series: 'duet_last_snapshot_timestamp_seconds{job="duet", instance="a:7401"}'
        values: '60+0x336 100000+0x12'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSnapshotOld", alertstate="firing"}'
        eval_time: 27h30m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSnapshotOld", alertstate="firing", severity="warning", job="duet"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSnapshotOld", alertstate="firing"}'
        eval_time: 28h30m
        exp_samples: []

  - name: DuetMovesBlocked
    interval: 1m
    input_series:
      - series: 'duet_placement_blocked{job="duet", instance="a:7401"}'
        values: '2+0x40 0+0x10'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetMovesBlocked", alertstate="firing"}'
        eval_time: 35m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetMovesBlocked", alertstate="firing", severity="warning", job="duet"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetMovesBlocked", alertstate="firing"}'
        eval_time: 45m
        exp_samples: []

  # A fifth of the packets from a to node 2 is lost for half an hour.
  - name: DuetPacketsLost
    interval: 1m
    input_series:
      - series: 'duet_peer_loss_ratio{job="duet", instance="a:7401", peer="2"}'
        values: '0.2+0x30 0+0x40'
      - series: 'duet_peer_loss_ratio{job="duet", instance="a:7401", peer="3"}'
        values: '0.01+0x70'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetPacketsLost", alertstate="firing"}'
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetPacketsLost", alertstate="firing", severity="warning", job="duet", instance="a:7401", peer="2"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetPacketsLost", alertstate="firing"}'
        eval_time: 60m
        exp_samples: []

  # The disk of a is full.
  - name: DuetDiskFull
    interval: 1m
    input_series:
      - series: 'duet_disk_full{job="duet", instance="a:7401"}'
        values: '0 0 1+0x9 0+0x9'
      - series: 'duet_disk_full{job="duet", instance="b:7401"}'
        values: '0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDiskFull", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDiskFull", alertstate="firing", severity="critical", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDiskFull", alertstate="firing"}'
        eval_time: 1m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetDiskFull", alertstate="firing"}'
        eval_time: 15m
        exp_samples: []

  # Node a has 1 GB left from the hundredth minute on, b loses 10 of 100 GB an hour, c is full already, d loses little, and e has
  # 15 GB left with a reserve of 14 GB.
  - name: DuetDiskNearlyFull
    interval: 1m
    input_series:
      - series: 'duet_disk_free_bytes{job="duet", instance="a:7401"}'
        values: '5e10+0x100 1e9+0x500'
      - series: 'duet_disk_free_bytes{job="duet", instance="b:7401"}'
        values: '1e11-166666666x500'
      - series: 'duet_disk_free_bytes{job="duet", instance="c:7401"}'
        values: '1e8+0x600'
      - series: 'duet_disk_free_bytes{job="duet", instance="d:7401"}'
        values: '1e11-1000000x600'
      - series: 'duet_disk_free_bytes{job="duet", instance="e:7401"}'
        values: '1.5e10+0x600'
      - series: 'duet_disk_reserve_bytes{job="duet", instance="a:7401"}'
        values: '5e8+0x600'
      - series: 'duet_disk_reserve_bytes{job="duet", instance="b:7401"}'
        values: '5e8+0x600'
      - series: 'duet_disk_reserve_bytes{job="duet", instance="c:7401"}'
        values: '5e8+0x600'
      - series: 'duet_disk_reserve_bytes{job="duet", instance="d:7401"}'
        values: '5e8+0x600'
      - series: 'duet_disk_reserve_bytes{job="duet", instance="e:7401"}'
        values: '1.4e10+0x600'
      - series: 'duet_disk_full{job="duet", instance="e:7401"}'
        values: '0+0x600'
      - series: 'duet_disk_full{job="duet", instance="a:7401"}'
        values: '0+0x600'
      - series: 'duet_disk_full{job="duet", instance="b:7401"}'
        values: '0+0x600'
      - series: 'duet_disk_full{job="duet", instance="c:7401"}'
        values: '1+0x600'
      - series: 'duet_disk_full{job="duet", instance="d:7401"}'
        values: '0+0x600'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDiskNearlyFull", alertstate="firing"}'
        eval_time: 300m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDiskNearlyFull", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetDiskNearlyFull", alertstate="firing", severity="warning", job="duet", instance="b:7401"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetDiskNearlyFull", alertstate="firing", severity="warning", job="duet", instance="e:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDiskNearlyFull", alertstate="firing"}'
        eval_time: 20m
        exp_samples: []

  # Node a is behind by 0.4 s, and b by 10 ms.
  - name: DuetClockAhead
    interval: 1m
    input_series:
      - series: 'duet_hlc_drift_seconds{job="duet", instance="a:7401"}'
        values: '0.4+0x20'
      - series: 'duet_hlc_drift_seconds{job="duet", instance="b:7401"}'
        values: '0.01+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetClockAhead", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetClockAhead", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetClockAhead", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []

  # Node a is an hour behind, and b 10 ms ahead. Node c is far ahead, but the nodes do not agree on a time.
  - name: DuetClockWrong
    interval: 1m
    input_series:
      - series: 'duet_clock_offset_seconds{job="duet", instance="a:7401"}'
        values: '-3600+0x20'
      - series: 'duet_clock_offset_seconds{job="duet", instance="b:7401"}'
        values: '0.01+0x20'
      - series: 'duet_clock_offset_seconds{job="duet", instance="c:7401"}'
        values: '3600+0x20'
      - series: 'duet_clock_known{job="duet", instance="a:7401"}'
        values: '1+0x20'
      - series: 'duet_clock_known{job="duet", instance="b:7401"}'
        values: '1+0x20'
      - series: 'duet_clock_known{job="duet", instance="c:7401"}'
        values: '0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetClockWrong", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetClockWrong", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetClockUnknown", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetClockUnknown", alertstate="firing", severity="warning", job="duet", instance="c:7401"}'
            value: 1

  # The clock of a differs too much for ten minutes.
  - name: DuetClockFault
    interval: 1m
    input_series:
      - series: 'duet_eventual_clock_fault_seconds{job="duet", instance="a:7401", namespace="orders"}'
        values: '0.7+0x10 0+0x10'
      - series: 'duet_eventual_clock_fault_seconds{job="duet", instance="b:7401", namespace="orders"}'
        values: '0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetClockFault", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetClockFault", alertstate="firing", severity="critical", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetClockFault", alertstate="firing"}'
        eval_time: 0m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetClockFault", alertstate="firing"}'
        eval_time: 15m
        exp_samples: []

  # Node a needs a quarter of a second for one of twenty syncs, and b never more than 8 ms.
  - name: DuetFsyncSlow
    interval: 1m
    input_series:
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="a:7401", le="0.008"}'
        values: '0+95x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="a:7401", le="0.128"}'
        values: '0+95x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="a:7401", le="0.256"}'
        values: '0+100x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="a:7401", le="+Inf"}'
        values: '0+100x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="b:7401", le="0.008"}'
        values: '0+100x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="b:7401", le="0.128"}'
        values: '0+100x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="b:7401", le="0.256"}'
        values: '0+100x30'
      - series: 'duet_commit_duration_seconds_bucket{job="duet", instance="b:7401", le="+Inf"}'
        values: '0+100x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetFsyncSlow", alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetFsyncSlow", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetFsyncSlow", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []

  # Node a has waited for its disk for a minute, and b for a moment.
  - name: DuetDiskHangs
    interval: 1m
    input_series:
      - series: 'duet_commit_under_way_seconds{job="duet", instance="a:7401"}'
        values: '0 0 0 12 72 0+0x20'
      - series: 'duet_commit_under_way_seconds{job="duet", instance="b:7401"}'
        values: '0 0 0 0.2 0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDiskHangs", alertstate="firing"}'
        eval_time: 3m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDiskHangs", alertstate="firing", severity="critical", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDiskHangs", alertstate="firing"}'
        eval_time: 10m
        exp_samples: []

  # The writes of a are stalled for long, and those of b for a minute.
  - name: DuetStoreStalled
    interval: 1m
    input_series:
      - series: 'duet_store_stalled{job="duet", instance="a:7401"}'
        values: '1+0x8 0+0x8'
      - series: 'duet_store_stalled{job="duet", instance="b:7401"}'
        values: '1 0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetStoreStalled", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetStoreStalled", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetStoreStalled", alertstate="firing"}'
        eval_time: 1m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetStoreStalled", alertstate="firing"}'
        eval_time: 12m
        exp_samples: []

  # Until the thirtieth minute, the writes of a are slowed down three times and stopped once in each minute. Those of b were once.
  - name: DuetStoreHeldUp
    interval: 1m
    input_series:
      - series: 'duet_store_stalls_total{job="duet", instance="a:7401", event="slowed"}'
        values: '0+3x30 90+0x40'
      - series: 'duet_store_stalls_total{job="duet", instance="a:7401", event="stopped"}'
        values: '0+1x30 30+0x40'
      - series: 'duet_store_stalls_total{job="duet", instance="b:7401", event="slowed"}'
        values: '0 5+0x70'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetStoreHeldUp", alertstate="firing"}'
        eval_time: 25m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetStoreHeldUp", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetStoreHeldUp", alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetStoreHeldUp", alertstate="firing"}'
        eval_time: 60m
        exp_samples: []

  # A job of a failed in the tenth minute, and none of b.
  - name: DuetStoreBackgroundError
    interval: 1m
    input_series:
      - series: 'duet_store_background_errors_total{job="duet", instance="a:7401"}'
        values: '0+0x9 1+0x100'
      - series: 'duet_store_background_errors_total{job="duet", instance="b:7401"}'
        values: '0+0x110'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetStoreBackgroundError", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetStoreBackgroundError", alertstate="firing", severity="critical", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetStoreBackgroundError", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetStoreBackgroundError", alertstate="firing"}'
        eval_time: 100m
        exp_samples: []

  # Node a has a long queue for ten minutes, and b for two.
  - name: DuetCommitQueueLong
    interval: 1m
    input_series:
      - series: 'duet_commit_queue{job="duet", instance="a:7401"}'
        values: '2500+0x10 3+0x20'
      - series: 'duet_commit_queue{job="duet", instance="b:7401"}'
        values: '2500 2500 40+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetCommitQueueLong", alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetCommitQueueLong", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetCommitQueueLong", alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetCommitQueueLong", alertstate="firing"}'
        eval_time: 20m
        exp_samples: []

  # Certificates for a year: a has 20 days left, b 40, and c 5, for which there is another alert. Certificates for a day: d has 8
  # hours left, e 5. Certificates for a month: f has 10 days left, g 6.
  - name: DuetCertificateExpiresInAMonth
    interval: 1m
    input_series:
      - series: 'duet_certificate_expires_seconds{job="duet", instance="a:7401", certificate="node"}'
        values: '1728000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="a:7401", certificate="node"}'
        values: '31536000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="b:7401", certificate="node"}'
        values: '3456000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="b:7401", certificate="node"}'
        values: '31536000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="c:7401", certificate="node"}'
        values: '432000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="c:7401", certificate="node"}'
        values: '31536000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="d:7401", certificate="node"}'
        values: '28800-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="d:7401", certificate="node"}'
        values: '86400+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="e:7401", certificate="node"}'
        values: '18000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="e:7401", certificate="node"}'
        values: '86400+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="f:7401", certificate="node"}'
        values: '864000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="f:7401", certificate="node"}'
        values: '2592000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="g:7401", certificate="node"}'
        values: '518400-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="g:7401", certificate="node"}'
        values: '2592000+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetCertificateExpiresInAMonth", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAMonth", alertstate="firing", severity="warning", job="duet", instance="a:7401", certificate="node"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAMonth", alertstate="firing", severity="warning", job="duet", instance="e:7401", certificate="node"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAMonth", alertstate="firing", severity="warning", job="duet", instance="g:7401", certificate="node"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetCertificateExpiresInAMonth", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []

  # Certificates for a year: a has 5 days left, b 20, and the authority of c has ended. Certificates for a day: d has 5
  # hours left, e 1.
  - name: DuetCertificateExpiresInAWeek
    interval: 1m
    input_series:
      - series: 'duet_certificate_expires_seconds{job="duet", instance="a:7401", certificate="node"}'
        values: '432000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="a:7401", certificate="node"}'
        values: '31536000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="b:7401", certificate="node"}'
        values: '1728000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="b:7401", certificate="node"}'
        values: '31536000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="c:7401", certificate="authority"}'
        values: '-5-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="c:7401", certificate="authority"}'
        values: '315360000+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="d:7401", certificate="node"}'
        values: '18000-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="d:7401", certificate="node"}'
        values: '86400+0x30'
      - series: 'duet_certificate_expires_seconds{job="duet", instance="e:7401", certificate="node"}'
        values: '3600-60x30'
      - series: 'duet_certificate_lifetime_seconds{job="duet", instance="e:7401", certificate="node"}'
        values: '86400+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetCertificateExpiresInAWeek", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAWeek", alertstate="firing", severity="critical", job="duet", instance="a:7401", certificate="node"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAWeek", alertstate="firing", severity="critical", job="duet", instance="c:7401", certificate="authority"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetCertificateExpiresInAWeek", alertstate="firing", severity="critical", job="duet", instance="e:7401", certificate="node"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetCertificateExpiresInAWeek", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []

  # The key of a does not match its certificate, until an operator replaces it.
  - name: DuetCertificateFault
    interval: 1m
    input_series:
      - series: 'duet_certificate_fault{job="duet", instance="a:7401"}'
        values: '1+0x20 0+0x9'
      - series: 'duet_certificate_fault{job="duet", instance="b:7401"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetCertificateFault", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetCertificateFault", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetCertificateFault", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetCertificateFault", alertstate="firing"}'
        eval_time: 25m
        exp_samples: []

  # Node a reaches no signer for twenty minutes.
  - name: DuetCertificateRenewalFails
    interval: 1m
    input_series:
      - series: 'duet_certificate_renewal_fault{job="duet", instance="a:7401"}'
        values: '1+0x20 0+0x9'
      - series: 'duet_certificate_renewal_fault{job="duet", instance="b:7401"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetCertificateRenewalFails", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetCertificateRenewalFails", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetCertificateRenewalFails", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetCertificateRenewalFails", alertstate="firing"}'
        eval_time: 25m
        exp_samples: []

  # Until the thirtieth minute, a tenth of the requests to orders finds no quorum. Half of the requests to carts are failed
  # comparisons.
  - name: DuetRequestsRefused
    interval: 1m
    input_series:
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="orders", op="write", outcome="ok"}'
        values: '0+900x60'
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="orders", op="write", outcome="no_quorum"}'
        values: '0+100x30 3000+0x30'
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="carts", op="write", outcome="ok"}'
        values: '0+500x60'
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="carts", op="write", outcome="compare_failed"}'
        values: '0+500x60'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetRequestsRefused", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetRequestsRefused", alertstate="firing", severity="critical", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetRequestsRefused", alertstate="firing"}'
        eval_time: 4m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetRequestsRefused", alertstate="firing"}'
        eval_time: 50m
        exp_samples: []

  # A fifth of the requests to carts come from sessions that have seen more than any reachable member.
  - name: DuetSessionsWait
    interval: 1m
    input_series:
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="carts", op="get", outcome="ok"}'
        values: '0+80x40'
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="carts", op="get", outcome="token_not_covered"}'
        values: '0+20x40'
      - series: 'duet_namespace_requests_total{job="duet", instance="a:7401", namespace="orders", op="get", outcome="ok"}'
        values: '0+100x40'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSessionsWait", alertstate="firing"}'
        eval_time: 30m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSessionsWait", alertstate="firing", severity="warning", job="duet", namespace="carts"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSessionsWait", alertstate="firing"}'
        eval_time: 10m
        exp_samples: []

  # Until the thirtieth minute, writes to orders take up to a second. Those to carts take up to 10 ms.
  - name: DuetNamespaceSlow
    interval: 1m
    input_series:
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="orders", op="write", le="0.01"}'
        values: '0+0x30 0+600x30'
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="orders", op="write", le="1.0"}'
        values: '0+600x60'
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="orders", op="write", le="+Inf"}'
        values: '0+600x60'
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="carts", op="write", le="0.01"}'
        values: '0+600x60'
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="carts", op="write", le="1.0"}'
        values: '0+600x60'
      - series: 'duet_namespace_request_duration_seconds_bucket{job="duet", instance="a:7401", namespace="carts", op="write", le="+Inf"}'
        values: '0+600x60'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetNamespaceSlow", alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetNamespaceSlow", alertstate="firing", severity="warning", job="duet", namespace="orders", op="write"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetNamespaceSlow", alertstate="firing"}'
        eval_time: 8m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetNamespaceSlow", alertstate="firing"}'
        eval_time: 55m
        exp_samples: []

  # No node knows a leader of orders. One node knows that of carts.
  - name: DuetNoLeader
    interval: 1m
    input_series:
      - series: 'duet_raft_leader{job="duet", instance="a:7401", namespace="orders"}'
        values: '2 0+0x9 2+0x9'
      - series: 'duet_raft_leader{job="duet", instance="b:7401", namespace="orders"}'
        values: '2 0+0x9 2+0x9'
      - series: 'duet_raft_leader{job="duet", instance="a:7401", namespace="carts"}'
        values: '0+0x20'
      - series: 'duet_raft_leader{job="duet", instance="b:7401", namespace="carts"}'
        values: '1+0x20'
      # Node c is cut off, and does not know that the others have switched the namespace to eventual.
      - series: 'duet_raft_leader{job="duet", instance="c:7401", namespace="logs"}'
        values: '0+0x20'
      - series: 'duet_namespace_epoch{job="duet", instance="c:7401", namespace="logs"}'
        values: '1+0x20'
      - series: 'duet_namespace_epoch{job="duet", instance="a:7401", namespace="logs"}'
        values: '2+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetNoLeader", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetNoLeader", alertstate="firing", severity="critical", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetNoLeader", alertstate="firing"}'
        eval_time: 1m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetNoLeader", alertstate="firing"}'
        eval_time: 15m
        exp_samples: []

  # Orders has lost its quorum. One member of carts is cut off, and only this member sees no quorum.
  - name: DuetNoQuorum
    interval: 1m
    input_series:
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="orders", mode="strong", role="candidate", quorum="lost"}'
        values: '1+0x10'
      - series: 'duet_replica_state{job="duet", instance="b:7401", namespace="orders", mode="strong", role="follower", quorum="lost"}'
        values: '1+0x10'
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="orders", mode="strong", role="leader", quorum="healthy"}'
        values: '_x11 1+0x9'
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="carts", mode="strong", role="leader", quorum="degraded"}'
        values: '1+0x20'
      - series: 'duet_replica_state{job="duet", instance="b:7401", namespace="carts", mode="strong", role="candidate", quorum="lost"}'
        values: '1+0x20'
      # Node c is cut off, and does not know that the others have switched the namespace to eventual.
      - series: 'duet_replica_state{job="duet", instance="c:7401", namespace="logs", mode="strong", role="candidate", quorum="lost"}'
        values: '1+0x20'
      - series: 'duet_namespace_epoch{job="duet", instance="c:7401", namespace="logs"}'
        values: '1+0x20'
      - series: 'duet_namespace_epoch{job="duet", instance="a:7401", namespace="logs"}'
        values: '2+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetNoQuorum", alertstate="firing"}'
        eval_time: 5m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetNoQuorum", alertstate="firing", severity="critical", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetNoQuorum", alertstate="firing"}'
        eval_time: 0m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetNoQuorum", alertstate="firing"}'
        eval_time: 18m
        exp_samples: []

  # A member of orders is down for half an hour, and one of carts for five minutes.
  - name: DuetQuorumDegraded
    interval: 1m
    input_series:
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="orders", mode="strong", role="leader", quorum="degraded"}'
        values: '1+0x30'
      - series: 'duet_replica_state{job="duet", instance="b:7401", namespace="carts", mode="strong", role="leader", quorum="degraded"}'
        values: '1+0x5'
      - series: 'duet_replica_state{job="duet", instance="b:7401", namespace="carts", mode="strong", role="leader", quorum="healthy"}'
        values: '_x6 1+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetQuorumDegraded", alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetQuorumDegraded", alertstate="firing", severity="warning", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetQuorumDegraded", alertstate="firing"}'
        eval_time: 10m
        exp_samples: []

  # A replica on a has failed.
  - name: DuetReplicaFailed
    interval: 1m
    input_series:
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="orders", mode="strong", role="follower", quorum="healthy"}'
        values: '1+0x3'
      - series: 'duet_replica_state{job="duet", instance="a:7401", namespace="orders", mode="strong", role="failed", quorum="lost"}'
        values: '_x4 1+0x16'
      - series: 'duet_replica_state{job="duet", instance="b:7401", namespace="orders", mode="strong", role="follower", quorum="healthy"}'
        values: '1+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetReplicaFailed", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetReplicaFailed", alertstate="firing", severity="critical", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetReplicaFailed", alertstate="firing"}'
        eval_time: 2m
        exp_samples: []

  # Member 2 is far behind, and member 3 a little.
  - name: DuetRaftLag
    interval: 1m
    input_series:
      - series: 'duet_raft_member_lag_entries{job="duet", instance="a:7401", namespace="orders", member="2"}'
        values: '50000+10x30'
      - series: 'duet_raft_member_lag_entries{job="duet", instance="a:7401", namespace="orders", member="3"}'
        values: '200+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetRaftLag", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetRaftLag", alertstate="firing", severity="warning", job="duet", instance="a:7401", namespace="orders", member="2"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetRaftLag", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []

  # Node a counts one in the tenth minute. Node b has counted one long ago, and c is new and has one already.
  - name: DuetDigestMismatch
    interval: 1m
    input_series:
      - series: 'duet_eventual_digest_mismatches_total{job="duet", instance="a:7401", namespace="orders"}'
        values: '0+0x129 1+0x120'
      - series: 'duet_eventual_digest_mismatches_total{job="duet", instance="b:7401", namespace="orders"}'
        values: '3+0x250'
      - series: 'duet_eventual_digest_mismatches_total{job="duet", instance="c:7401", namespace="orders"}'
        values: '_x120 2+0x130'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDigestMismatch", alertstate="firing"}'
        eval_time: 140m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDigestMismatch", alertstate="firing", severity="critical", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetDigestMismatch", alertstate="firing", severity="critical", job="duet", instance="c:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDigestMismatch", alertstate="firing"}'
        eval_time: 110m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetDigestMismatch", alertstate="firing"}'
        eval_time: 220m
        exp_samples: []

  # Node a counts one in the tenth minute. Node b has counted one long ago, and c is new and has one already.
  - name: DuetConflictingMarker
    interval: 1m
    input_series:
      - series: 'duet_eventual_conflicting_markers_total{job="duet", instance="a:7401", namespace="orders"}'
        values: '0+0x129 1+0x120'
      - series: 'duet_eventual_conflicting_markers_total{job="duet", instance="b:7401", namespace="orders"}'
        values: '3+0x250'
      - series: 'duet_eventual_conflicting_markers_total{job="duet", instance="c:7401", namespace="orders"}'
        values: '_x120 2+0x130'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetConflictingMarker", alertstate="firing"}'
        eval_time: 140m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetConflictingMarker", alertstate="firing", severity="critical", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetConflictingMarker", alertstate="firing", severity="critical", job="duet", instance="c:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetConflictingMarker", alertstate="firing"}'
        eval_time: 110m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetConflictingMarker", alertstate="firing"}'
        eval_time: 220m
        exp_samples: []

  # Node a counts one in the tenth minute. Node b has counted one long ago, and c is new and has one already.
  - name: DuetDamagedRecords
    interval: 1m
    input_series:
      - series: 'duet_eventual_damaged_records_total{job="duet", instance="a:7401", namespace="orders"}'
        values: '0+0x129 1+0x120'
      - series: 'duet_eventual_damaged_records_total{job="duet", instance="b:7401", namespace="orders"}'
        values: '3+0x250'
      - series: 'duet_eventual_damaged_records_total{job="duet", instance="c:7401", namespace="orders"}'
        values: '_x120 2+0x130'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDamagedRecords", alertstate="firing"}'
        eval_time: 140m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDamagedRecords", alertstate="firing", severity="critical", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
          - labels: 'ALERTS{alertname="DuetDamagedRecords", alertstate="firing", severity="critical", job="duet", instance="c:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDamagedRecords", alertstate="firing"}'
        eval_time: 110m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetDamagedRecords", alertstate="firing"}'
        eval_time: 220m
        exp_samples: []

  # A member does not receive the writes of a. Those of b are late for two minutes.
  - name: DuetEventualLag
    interval: 1m
    input_series:
      - series: 'duet_eventual_lag_seconds{job="duet", instance="a:7401", namespace="orders"}'
        values: '0+60x20'
      - series: 'duet_eventual_lag_seconds{job="duet", instance="b:7401", namespace="orders"}'
        values: '0 90 150 0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetEventualLag", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetEventualLag", alertstate="firing", severity="warning", job="duet", instance="a:7401", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetEventualLag", alertstate="firing"}'
        eval_time: 4m
        exp_samples: []

  # The switch of orders waits for a member. That of carts ends after three minutes.
  - name: DuetSwitchLasts
    interval: 1m
    input_series:
      - series: 'duet_namespace_switching{job="duet", instance="a:7401", namespace="orders"}'
        values: '0 1+0x25'
      - series: 'duet_namespace_switching{job="duet", instance="b:7401", namespace="orders"}'
        values: '0 1+0x25'
      - series: 'duet_namespace_switching{job="duet", instance="a:7401", namespace="carts"}'
        values: '0 1 1 1 0+0x25'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSwitchLasts", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSwitchLasts", alertstate="firing", severity="warning", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSwitchLasts", alertstate="firing"}'
        eval_time: 9m
        exp_samples: []

  # One attempt is given up in each minute, and later none.
  - name: DuetSwitchAttemptsGivenUp
    interval: 1m
    input_series:
      - series: 'duet_switch_events_total{job="duet", instance="a:7401", event="given_up"}'
        values: '0+0x10 1+1x9 10+0x40'
      - series: 'duet_switch_events_total{job="duet", instance="b:7401", event="given_up"}'
        values: '0+0x60'
      - series: 'duet_switch_events_total{job="duet", instance="b:7401", event="steps"}'
        values: '0+9x60'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSwitchAttemptsGivenUp", alertstate="firing"}'
        eval_time: 20m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSwitchAttemptsGivenUp", alertstate="firing", severity="warning", job="duet"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSwitchAttemptsGivenUp", alertstate="firing"}'
        eval_time: 5m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetSwitchAttemptsGivenUp", alertstate="firing"}'
        eval_time: 50m
        exp_samples: []

  # Late writes of orders wait for more than a day, and those of carts for an hour.
  - name: DuetLateWritesWait
    interval: 1m
    input_series:
      - series: 'duet_late_writes_waiting{job="duet", instance="a:7401", namespace="orders"}'
        values: '3+0x1600'
      - series: 'duet_late_writes_waiting{job="duet", instance="a:7401", namespace="carts"}'
        values: '9+0x60 stale'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetLateWritesWait", alertstate="firing"}'
        eval_time: 1500m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetLateWritesWait", alertstate="firing", severity="warning", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetLateWritesWait", alertstate="firing"}'
        eval_time: 1000m
        exp_samples: []

  # Node a expects another mode for orders. For carts, this lasts only five minutes.
  # The link of node c is down for 90 minutes, and that of node b for 30.
  - name: DuetDeferredWritesWait
    interval: 1m
    input_series:
      - series: 'duet_deferred_oldest_seconds{job="duet", instance="c:7401", namespace="stock"}'
        values: '0+60x90 0+0x30'
      - series: 'duet_deferred_oldest_seconds{job="duet", instance="b:7401", namespace="stock"}'
        values: '0+0x50 60+60x29 0+0x40'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDeferredWritesWait", alertstate="firing"}'
        eval_time: 75m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDeferredWritesWait", alertstate="firing", severity="warning", job="duet", instance="c:7401", namespace="stock"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDeferredWritesWait", alertstate="firing"}'
        eval_time: 55m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetDeferredWritesWait", alertstate="firing"}'
        eval_time: 95m
        exp_samples: []

  # An operator dismisses the refused writes after 20 minutes.
  - name: DuetDeferredWritesRefused
    interval: 1m
    input_series:
      - series: 'duet_deferred_refused{job="duet", instance="c:7401", namespace="stock"}'
        values: '2+0x20 0+0x10'
      - series: 'duet_deferred_refused{job="duet", instance="c:7401", namespace="orders"}'
        values: '0+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetDeferredWritesRefused", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetDeferredWritesRefused", alertstate="firing", severity="warning", job="duet", namespace="stock"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetDeferredWritesRefused", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
      - expr: 'ALERTS{alertname="DuetDeferredWritesRefused", alertstate="firing"}'
        eval_time: 25m
        exp_samples: []

  - name: DuetModeUnexpected
    interval: 1m
    input_series:
      - series: 'duet_namespace_mode_unexpected{job="duet", instance="a:7401", namespace="orders"}'
        values: '1+0x30'
      - series: 'duet_namespace_mode_unexpected{job="duet", instance="b:7401", namespace="orders"}'
        values: '0+0x30'
      - series: 'duet_namespace_mode_unexpected{job="duet", instance="a:7401", namespace="carts"}'
        values: '1+0x5 0+0x25'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetModeUnexpected", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetModeUnexpected", alertstate="firing", severity="warning", job="duet", namespace="orders"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetModeUnexpected", alertstate="firing"}'
        eval_time: 8m
        exp_samples: []

  - name: DuetQuotaNearlyUsed
    interval: 1m
    input_series:
      - series: 'duet_quota_used_ratio{job="duet", instance="a:7401", namespace="orders", quota="bytes"}'
        values: '0.95+0x30'
      - series: 'duet_quota_used_ratio{job="duet", instance="a:7401", namespace="orders", quota="keys"}'
        values: '0.5+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetQuotaNearlyUsed", alertstate="firing"}'
        eval_time: 15m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetQuotaNearlyUsed", alertstate="firing", severity="warning", job="duet", namespace="orders", quota="bytes"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetQuotaNearlyUsed", alertstate="firing"}'
        eval_time: 8m
        exp_samples: []

  - name: DuetRequestsUnrecorded
    interval: 1m
    input_series:
      - series: 'duet_requests_unrecorded_total{job="duet", instance="a:7401"}'
        values: '0+0x5 7+0x25'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetRequestsUnrecorded", alertstate="firing"}'
        eval_time: 8m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetRequestsUnrecorded", alertstate="firing", severity="warning", job="duet", instance="a:7401"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetRequestsUnrecorded", alertstate="firing"}'
        eval_time: 25m
        exp_samples: []

  - name: DuetSiteSilent
    interval: 1m
    input_series:
      - series: 'duet_site_contact_timestamp_seconds{job="duet", instance="a:7401", site="shop-1"}'
        values: '0+0x80'
      - series: 'duet_site_contact_timestamp_seconds{job="duet", instance="b:7401", site="shop-2"}'
        values: '0+60x80'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSiteSilent", alertstate="firing"}'
        eval_time: 70m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSiteSilent", alertstate="firing", severity="warning", job="duet", site="shop-1"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSiteSilent", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []

  - name: DuetSiteBacklog
    interval: 1m
    input_series:
      - series: 'duet_site_waiting{job="duet", instance="a:7401", site="shop-1"}'
        values: '5000+0x40'
      - series: 'duet_site_waiting{job="duet", instance="b:7401", site="shop-2"}'
        values: '5000-500x10 0+0x30'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSiteBacklog", alertstate="firing"}'
        eval_time: 35m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSiteBacklog", alertstate="firing", severity="warning", job="duet", site="shop-1"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSiteBacklog", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []

  - name: DuetSiteWritesRefused
    interval: 1m
    input_series:
      - series: 'duet_site_refused{job="duet", instance="a:7401", site="shop-1"}'
        values: '1+0x20'
      - series: 'duet_site_refused{job="duet", instance="b:7401", site="shop-2"}'
        values: '0+0x20'
    promql_expr_test:
      - expr: 'ALERTS{alertname="DuetSiteWritesRefused", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - labels: 'ALERTS{alertname="DuetSiteWritesRefused", alertstate="firing", severity="warning", job="duet", site="shop-1"}'
            value: 1
      - expr: 'ALERTS{alertname="DuetSiteWritesRefused", alertstate="firing"}'
        eval_time: 3m
        exp_samples: []
