# Alerts for the metrics of duetd (docs/monitoring.md). The nodes of a cluster need a common job whose name begins with "duet".
# The label `instance` names the node.
#
#   promtool check rules duet.rules.yml         checks this file
#   promtool test rules duet.rules.test.yml     runs its tests
#
# critical: requests fail, or data is damaged or differs between members.
# warning: this will happen unless an operator acts.
groups:
  - name: duet-nodes
    rules:
      - alert: DuetNodeDown
        expr: up{job=~"duet.*"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} is down"
          description: "Its /metrics endpoint has not answered for a minute. On the machine, check `systemctl status duetd` and `journalctl -u duetd`; `duet status` shows how the other nodes see it. If systemd has stopped restarting it, run `systemctl reset-failed duetd` and start it again. Strong namespaces keep working while a majority of their members is up, eventual ones while any member is up. If the node is lost, move its replicas to other nodes with `duet ns replicas`."

      - alert: DuetPeerGone
        expr: max by (job, peer) (duet_gossip_peer_alive) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node can reach node {{ $labels.peer }}"
          description: "The node is down or disconnected. `duet status` shows its address and its replicas. If it is lost, replace it as docs/recovery.md shows, or run `duet node drain` and `duet node remove`."

      - alert: DuetNodeNotReady
        expr: duet_ready == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} is running but not ready"
          description: "It has not read the catalog yet, or the catalog has no leader; GET /readyz shows the reason. Check that a majority of the nodes is up and that this node reaches its peers over UDP (duet_peers_connected). A restart does not help."

      - alert: DuetPeersMissing
        expr: sum by (job, instance) (duet_peers_connected) < on (job) group_left () (count by (job) (duet_peers_connected) - 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no connection to some of the running nodes"
          description: "It is connected to {{ $value }} nodes, but more are running. `duet status` names the links. Check that UDP passes both ways between the nodes: firewalls, security groups and routes. Until then, a further failure can stop strong namespaces, and eventual ones exchange their writes late."

      - alert: DuetMovesBlocked
        expr: max by (job) (duet_placement_blocked) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} replicas cannot leave a dead or drained node"
          description: "The cluster cannot complete a repair or a drain by itself. `duet balance` names each obstacle, and the command that removes it."

      - alert: DuetSnapshotOld
        expr: time() - max by (job) (duet_last_snapshot_timestamp_seconds) > 26 * 3600
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The cluster has no complete snapshot from the last 26 hours"
          description: "Look at the log of `duet-snapshot.service` or of the CronJob. If there is neither, set one up."

      - alert: DuetPacketsLost
        expr: avg_over_time(duet_peer_loss_ratio[10m]) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the packets from {{ $labels.instance }} to node {{ $labels.peer }} are lost"
          description: "Requests wait for packets to be sent again, and leaders may change. Check the network between the two nodes (mtr, ethtool -S) and the load of their processors."

      - alert: DuetDiskFull
        expr: duet_disk_full == 1
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, so the node refuses writes"
          description: "Less than `disk.reserve_bytes` is free on the disk of the data directory. Reads still work. Free some space or enlarge the disk; the node then accepts writes again without a restart."

      - alert: DuetDiskNearlyFull
        expr: (duet_disk_free_bytes - duet_disk_reserve_bytes < 2147483648 or (duet_disk_free_bytes - duet_disk_reserve_bytes and predict_linear(duet_disk_free_bytes[6h], 86400) < duet_disk_reserve_bytes)) and on (job, instance) duet_disk_full == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: "{{ $value | humanize1024 }}B are left until `disk.reserve_bytes` is reached and writes are refused, or at the rate of the last six hours this happens within a day. Enlarge the disk, or move replicas to other nodes with `duet ns replicas`."

      - alert: DuetClockAhead
        expr: duet_hlc_drift_seconds > 0.25
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is behind its peers"
          description: "Its peers are {{ $value | humanizeDuration }} ahead. If the difference exceeds `timing.clock_drift_ms` (500 ms), the node refuses their timestamps. Check chrony or systemd-timesyncd on this machine and on the others."

      - alert: DuetClockWrong
        expr: abs(duet_clock_offset_seconds) > 0.5 and on (job, instance) duet_clock_known == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"
          description: "It differs from the time of the cluster by {{ $value | humanizeDuration }}. TTLs do not follow it. Check chrony or systemd-timesyncd."

      - alert: DuetClockUnknown
        expr: duet_clock_known == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not know the time of the cluster"
          description: "Most nodes are silent or their clocks disagree. Values with a TTL stay meanwhile. Check the clocks of all nodes (chronyc tracking, timedatectl), and that a majority of the nodes is up."

      - alert: DuetClockFault
        expr: duet_eventual_clock_fault_seconds > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} refuses writes to {{ $labels.namespace }} because its clock is wrong"
          description: "The clock differs from its peers by {{ $value | humanizeDuration }}. Correct it (chronyc tracking, timedatectl); the node then accepts writes again without a restart. Until then, clients write to the other members."

      - alert: DuetFsyncSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(duet_commit_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow to sync writes"
          description: "One percent of the syncs take {{ $value | humanizeDuration }} or longer, and every write waits for a sync. Check for other load on the disk (iostat -x 1) and its health (smartctl). A restart of this node moves its leaderships to other nodes."

      - alert: DuetDiskHangs
        expr: duet_commit_under_way_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} does not answer"
          description: "One sync has been in progress for {{ $value | humanizeDuration }}. The node has handed its leaderships to other nodes, and systemd restarts it. Check dmesg, smartctl and, for a network volume, its provider. If the disk does not recover, remove the node from the cluster."

      - alert: DuetStoreStalled
        expr: duet_store_stalled == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Compaction stalls writes on {{ $labels.instance }}"
          description: "The store receives data faster than the disk can compact it. Check duet_store_pending_compaction_bytes and the disk, and slow down bulk loads."

      - alert: DuetStoreHeldUp
        expr: sum by (job, instance) (increase(duet_store_stalls_total[15m])) > 20
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Compaction stalls writes on {{ $labels.instance }} repeatedly"
          description: "{{ $value | humanize }} stalls within 15 minutes. duet_store_level_files shows where files accumulate, and duet_store_pending_compaction_bytes how much data is waiting. Check for other load on the disk (iostat -x 1), and slow down bulk loads."

      - alert: DuetStoreBackgroundError
        expr: increase(duet_store_background_errors_total[1h]) > 0 or (duet_store_background_errors_total > 0 unless duet_store_background_errors_total offset 1h)
        labels:
          severity: critical
        annotations:
          summary: "The store of {{ $labels.instance }} cannot write its tables"
          description: "A flush or compaction has failed within the last hour, because the disk is full or returns errors. Check dmesg, smartctl and duet_disk_free_bytes; db/LOG in the data directory has the details. If the errors continue, the node refuses writes."

      - alert: DuetCommitQueueLong
        expr: duet_commit_queue > 1000
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} batches are waiting for the disk of {{ $labels.instance }}"
          description: "Clients write faster than the disk can sync, and every write waits for the ones before it. Check duet_commit_duration_seconds and the disk (iostat -x 1); distribute leaders over more nodes, or reduce the load."

      # A certificate is renewed when about a third of its lifetime is left. A quarter, or 30 days, means that this has
      # failed. `duet status` and the log use the same limit.
      - alert: DuetCertificateExpiresInAMonth
        expr: duet_certificate_expires_seconds < clamp_max(duet_certificate_lifetime_seconds / 4, 30 * 86400) and duet_certificate_expires_seconds >= clamp_max(duet_certificate_lifetime_seconds / 16, 7 * 86400)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.certificate }}'s certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "`duet status` names the certificate. Issue another one (`duet pki issue --node ID`) and put it where `tls.cert` and `tls.key` say, readable by the daemon's user (install -g duet -m 640); it is taken up without a restart. If a tool renews certificates, look at its log. An authority needs a new one in `tls.ca` of every node and client beside the old one first."

      - alert: DuetCertificateExpiresInAWeek
        expr: duet_certificate_expires_seconds < clamp_max(duet_certificate_lifetime_seconds / 16, 7 * 86400)
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.certificate }}'s certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After that, neither clients nor nodes can connect to this node. `duet status` names the certificate. Issue another one now (`duet pki issue --node ID`) and put it where `tls.cert` and `tls.key` say, readable by the daemon's user (install -g duet -m 640); it is taken up without a restart. If a tool renews certificates, look at its log. An authority needs a new one in `tls.ca` of every node and client beside the old one first."

      # A renewal is due after half of the lifetime, so this comes long before the two alerts above.
      - alert: DuetCertificateRenewalFails
        expr: duet_certificate_renewal_fault == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot renew certificates"
          description: "`duet status` shows the reason, such as no running signer, an unreadable `tls.ca_key`, or a folder of `tls.cert` to which the daemon cannot write. The node keeps trying, also after its certificate has expired."

      - alert: DuetCertificateFault
        expr: duet_certificate_fault == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot use the certificates in its files"
          description: "The node still uses the previous ones, but it would not start again with the new files. `journalctl -u duetd` shows the reason, such as a key that does not belong to the certificate, a certificate for another node or cluster, or an unreadable file."

  - name: duet-namespaces
    rules:
      - alert: DuetRequestsRefused
        expr: sum by (job, namespace) (rate(duet_namespace_requests_total{outcome=~"no_quorum|not_enough_copies|clock_skew|disk_full|overloaded|timed_out|outcome_unknown|unavailable|corrupt|internal"}[5m])) / sum by (job, namespace) (rate(duet_namespace_requests_total[5m])) > 0.05
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.namespace }} fail"
          description: "The cause is in the cluster, not in the requests. The label outcome of duet_namespace_requests_total shows the reasons, and `duet status` the state of the members. For no_quorum, not_enough_copies and unavailable, look for nodes that are down. For disk_full and clock_skew, see the alerts of the nodes. For overloaded and timed_out, reduce the load or add capacity."

      - alert: DuetSessionsWait
        expr: sum by (job, namespace) (rate(duet_namespace_requests_total{outcome="token_not_covered"}[5m])) / sum by (job, namespace) (rate(duet_namespace_requests_total[5m])) > 0.05
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.namespace }} need writes that no reachable member has"
          description: "Only a member that cannot be reached has these writes. When it returns, the others receive them. If it is lost, `duet ns replicas` or `duet ns forget` lets the sessions continue without them."

      - alert: DuetNamespaceSlow
        expr: histogram_quantile(0.99, sum by (job, namespace, op, le) (rate(duet_namespace_request_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "One percent of the {{ $labels.op }} requests to {{ $labels.namespace }} take {{ $value | humanizeDuration }} or longer"
          description: "Check the disks (DuetFsyncSlow, DuetCommitQueueLong), the latency between the nodes (ping), duet_requests_in_flight, and the CPU load of the nodes. Writes to an eventual namespace wait for `copies` members, reads of a strong one for a majority."

      - alert: DuetQuotaNearlyUsed
        expr: max by (job, namespace, quota) (duet_quota_used_ratio) > 0.9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.namespace }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.quota }}"
          description: "At the quota, requests that need more fail with quota_exceeded. Deletes continue. `duet ns quota {{ $labels.namespace }}` shows and changes the quotas."

      - alert: DuetRequestsUnrecorded
        expr: increase(duet_requests_unrecorded_total[10m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} loses entries of recorded requests"
          description: "The node cannot write the files in `audit.dir`, or not fast enough. Its log has the reason, and `duet status` names the namespaces. Free some space, or record only writes."

  - name: duet-strong
    rules:
      # A member that is cut off may not know that the others have switched the namespace to another mode. The newest epoch
      # counts.
      - alert: DuetNoLeader
        expr: max by (job, namespace) (duet_raft_leader unless on (job, instance, namespace) (duet_namespace_epoch < on (job, namespace) group_left () max by (job, namespace) (duet_namespace_epoch))) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ $labels.namespace }} has no leader"
          description: "Writes and linearizable reads are not possible. A majority of the members must be up and able to reach each other; `duet status` shows which nodes answer. If the namespace is _system, this affects the catalog: no namespace can be created or switched until it has a leader."

      - alert: DuetNoQuorum
        expr: max by (job, namespace) (duet_replica_state{mode="strong",quorum="lost"} unless on (job, instance, namespace) (duet_namespace_epoch < on (job, namespace) group_left () max by (job, namespace) (duet_namespace_epoch))) == 1 unless max by (job, namespace) (duet_replica_state{mode="strong",role="leader",quorum=~"healthy|degraded"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Namespace {{ $labels.namespace }} has no quorum"
          description: "No leader reaches a majority of the members, so writes and linearizable reads are refused with no_quorum. Start the nodes that are down (DuetNodeDown), or repair the network between them. `duet status` shows which members are missing."

      - alert: DuetQuorumDegraded
        expr: max by (job, namespace) (duet_replica_state{mode="strong",role="leader",quorum="degraded"}) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A member of namespace {{ $labels.namespace }} does not answer its leader"
          description: "All requests still work, but the namespace survives fewer failures. `duet ns show {{ $labels.namespace }}` shows the member. Start its node again, or replace it with `duet ns replicas`."

      - alert: DuetReplicaFailed
        expr: max by (job, instance, namespace) (duet_replica_state{role="failed"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "The replica of {{ $labels.namespace }} on {{ $labels.instance }} has failed"
          description: "Its data is damaged, or its process met an internal error; the replica no longer takes part. `journalctl -u duetd` shows the reason. Keep the data directory for analysis, and remove the member with `duet ns replicas {{ $labels.namespace }}`. In a strong namespace, add it again afterwards, and it receives a new copy. In an eventual namespace, another node must replace it, and `duet ns forget {{ $labels.namespace }} NODE` gives up the writes that only this replica had. If the namespace is _system (the catalog), replace the whole node, as after the loss of its disk."

      - alert: DuetRaftLag
        expr: duet_raft_member_lag_entries > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Member {{ $labels.member }} of {{ $labels.namespace }} is {{ $value }} entries behind its leader"
          description: "The member is down, or it receives or syncs data more slowly than the leader. Check its node, its disk (DuetFsyncSlow) and its network connection. It catches up by itself, with a snapshot if necessary."

  - name: duet-eventual
    rules:
      - alert: DuetDigestMismatch
        expr: increase(duet_eventual_digest_mismatches_total[1h]) > 0 or (duet_eventual_digest_mismatches_total > 0 unless duet_eventual_digest_mismatches_total offset 1h)
        labels:
          severity: critical
        annotations:
          summary: "Members of {{ $labels.namespace }} report the same writes but have different data"
          description: "{{ $labels.instance }} detected this within the last hour. The members compare their records and repair what they can; `duet ns verify {{ $labels.namespace }} --deep` shows the remaining differences. A disk fault or a bug has changed data: check the disks, keep the logs, and report it."

      - alert: DuetConflictingMarker
        expr: increase(duet_eventual_conflicting_markers_total[1h]) > 0 or (duet_eventual_conflicting_markers_total > 0 unless duet_eventual_conflicting_markers_total offset 1h)
        labels:
          severity: critical
        annotations:
          summary: "Two writes to {{ $labels.namespace }} have the same stamp but different values"
          description: "{{ $labels.instance }} detected this within the last hour. It happens if two nodes run with the same identity, or if a node was started from an old copy of its data. Look for a node that was cloned or restored. Stop it, and replace it like a node with a lost disk (docs/recovery.md)."

      - alert: DuetDamagedRecords
        expr: increase(duet_eventual_damaged_records_total[1h]) > 0 or (duet_eventual_damaged_records_total > 0 unless duet_eventual_damaged_records_total offset 1h)
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has damaged records of {{ $labels.namespace }}"
          description: "Their checksums are wrong, because the disk returns other data than was written. The node restores them from other members (duet_eventual_healed_records_total). Check the disk (smartctl, dmesg) and replace it; `duet ns verify {{ $labels.namespace }} --deep` shows whether all records are correct again."

      - alert: DuetEventualLag
        expr: duet_eventual_lag_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes of {{ $labels.instance }} to {{ $labels.namespace }} have not reached every member after {{ $value | humanizeDuration }}"
          description: "duet_eventual_member_lag_writes shows which member does not receive them. Check that it is up and reachable. Until it has caught up, deleted keys still use disk space. If the member is lost, replace it with `duet ns replicas {{ $labels.namespace }}`."

  - name: duet-switches
    rules:
      - alert: DuetSwitchLasts
        expr: max by (job, namespace) (duet_namespace_switching) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The switch of {{ $labels.namespace }} has been in progress for ten minutes"
          description: "It waits for a member, which `duet ns show {{ $labels.namespace }}` names. Start that member again, continue without it (`duet ns switch {{ $labels.namespace }} --to MODE --without NODE`), or abort the switch (`--abort`). Clients can write in the meantime."

      - alert: DuetSwitchAttemptsGivenUp
        expr: sum by (job) (increase(duet_switch_events_total{event="given_up"}[15m])) > 5
        labels:
          severity: warning
        annotations:
          summary: "Mode switches fail repeatedly"
          description: "{{ $value | humanize }} attempts have failed within 15 minutes, and each has delayed writes for up to four seconds. A member is too slow or cannot be reached; `duet status` shows the switch and the member. Abort the switch (`duet ns switch NAME --abort`) and try again when there is less load, or continue with `--without` that member."

      - alert: DuetLateWritesWait
        expr: max by (job, namespace) (duet_late_writes_waiting) > 0
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "Late writes to {{ $labels.namespace }} have been waiting for a day"
          description: "{{ $value }} writes are on the disk of a member that a switch left out, but not in the namespace. `duet ns show {{ $labels.namespace }} --late` lists them. They are merged when that member reaches a leader; in an eventual namespace, after it is strong again. To discard them, run `duet ns forget {{ $labels.namespace }} NODE`."

      - alert: DuetDeferredWritesWait
        expr: duet_deferred_oldest_seconds > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Deferred writes to {{ $labels.namespace }} have been waiting on {{ $labels.instance }} for over an hour"
          description: "Only this node has them, so do not remove it or wipe its disk. They run when the node reaches a majority of the replicas again; `duet status` on that node says since when it is cut off. `duet deferred {{ $labels.namespace }}` lists them."

      - alert: DuetSiteSilent
        expr: time() - max by (job, site) (duet_site_contact_timestamp_seconds) > 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The site {{ $labels.site }} has been silent for over an hour"
          description: "It works with its copies, and its writes wait on its disk. `duet site list` shows its last contact, and `duet status` at the site says why it has no link. If it is gone for good, run `duet site remove {{ $labels.site }}`."

      - alert: DuetSiteBacklog
        expr: max by (job, site) (duet_site_waiting) > 1000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The site {{ $labels.site }} is connected, but its writes keep waiting"
          description: "`duet status` at the site names the obstacle, such as a namespace without a quorum. A narrow link may also be too slow for its writes."

      - alert: DuetSiteWritesRefused
        expr: max by (job, site) (duet_site_refused) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Writes of the site {{ $labels.site }} were refused"
          description: "`duet deferred NAMESPACE` at the site lists them with their reasons. Run them again there, or dismiss them."

      - alert: DuetDeferredWritesRefused
        expr: sum by (job, namespace) (duet_deferred_refused) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Deferred writes to {{ $labels.namespace }} were refused"
          description: "Clients have got tickets for {{ $value }} writes that will never run by themselves. `duet deferred {{ $labels.namespace }} --refused` lists them with their reasons. Run each one again (`--run-again TICKET`), or dismiss it (`--dismiss TICKET`)."

      - alert: DuetModeUnexpected
        expr: max by (job, namespace) (duet_namespace_mode_unexpected) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The mode of namespace {{ $labels.namespace }} differs from a node's configuration"
          description: "The namespace was switched, or `[expect]` in duetd.toml is out of date. `duet ns show {{ $labels.namespace }}` shows its switches. Switch it back, or correct the configuration."
