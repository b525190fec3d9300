# Alert rules of chunkd. Usable as a rule file of Prometheus as it is; docs/operate/alerts.md has a runbook for each.
# Tested by alerts.test.yaml (make chart), and in a live Prometheus by Tests/System/monitoring.
groups:
  - name: chunkd-integrity
    rules:
      - alert: ChunkdIntegrityGap
        # The count may be there from the first scrape on, which increase() does not see.
        expr: increase(chunkd_integrity_gap_total[1h]) > 0 or (chunkd_integrity_gap_total > 0 unless chunkd_integrity_gap_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: Readers on {{ $labels.instance }} may have seen zeros
          description: chunkgate and its supervisor were lost while partly fetched images were mounted. These images are tainted.
      - alert: ChunkdFalseIndex
        expr: increase(chunkd_gate_false_vouchers_total[1h]) > 0 or (chunkd_gate_false_vouchers_total > 0 unless chunkd_gate_false_vouchers_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: A lazy index on {{ $labels.instance }} does not match its layer
          description: An indexer signed content that does not match the image. Images with that layer are tainted, and other nodes may use the same index.
      - alert: ChunkdSelfEvents
        expr: increase(chunkd_gate_self_events_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: chunkgate on {{ $labels.instance }} raised events itself
          description: It opened a marked file in a way that makes it wait for itself. This is a defect, and reads may be stuck.
      - alert: ChunkdMountUnguarded
        # The count may be there from the first scrape on, which increase() does not see.
        expr: >-
          increase(chunkd_gate_unguarded_mounts_total[1h]) > 0
          or (chunkd_gate_unguarded_mounts_total > 0 unless chunkd_gate_unguarded_mounts_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: chunkgate on {{ $labels.instance }} refused a mount that raised no events
          description: Missing data would have been read as zeros. No reader was affected.
      - alert: ChunkdDiskCorrupt
        expr: increase(chunkd_gate_verify_failures_total[1h]) > 0 or increase(chunkd_peer_complaints_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The cache disk of {{ $labels.instance }} returns corrupt data
          description: A check of the chunks on disk failed, or peers received corrupt data from this node.
      - alert: ChunkdWrongBytesReceived
        expr: >-
          increase(chunkd_mismatched_chunks_total[1h]) > 0 or increase(chunkd_gate_fill_mismatches_total[1h]) > 0
          or increase(chunkd_peer_quarantines_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A source sent corrupt data to {{ $labels.instance }}
          description: The data was rejected and no reader saw it. The log names the source.
      - alert: ChunkdBlobQuarantined
        expr: chunkd_quarantined_blobs > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} blobs are quarantined on {{ $labels.instance }}'
          description: The registry itself served data that does not match the manifest.
  - name: chunkd-reads
    rules:
      - alert: ChunkdGateAway
        # The indexer exports the agent's metrics, but has no gate.
        expr: chunkd_gate_connected == 0 unless chunkd_indexer_ready unless chunkd_mirror_only == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: chunkd on {{ $labels.instance }} has no connection to chunkgate
          description: Misses are not served, and fail after gate.agentAwayDeadline.
      - alert: ChunkdAgentDown
        # Only for targets that were once chunkd, since the job may have any name.
        expr: >-
          up == 0 and on (instance, job) count_over_time(chunkd_gate_connected[6h])
          unless on (instance, job) count_over_time(chunkd_indexer_ready[6h])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: chunkd on {{ $labels.instance }} is not responding
          description: Resident data can be read; misses wait, and fail after gate.agentAwayDeadline.
      - alert: ChunkdReadersBlocked
        expr: chunkd_gate_oldest_blocked_seconds > 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A read on {{ $labels.instance }} has waited {{ $value | humanizeDuration }}
          description: Reads are waiting for chunks that no source delivers.
      - alert: ChunkdReadsFailed
        expr: increase(chunkd_gate_denied_total[10m]) > 0 or increase(chunkd_gate_stale_denied_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Reads on {{ $labels.instance }} failed with EIO
          description: '{{ $value | humanize }} reads failed in the last ten minutes.'
      - alert: ChunkdImageStranded
        expr: chunkd_stranded_images > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} mounted images on {{ $labels.instance }} cannot be completed'
          description: Their programs fail when they read data that is not on the node. chunkctl doctor names the images and the cause.
      - alert: ChunkdMissesSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(chunkd_miss_seconds_bucket[10m]))) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 miss latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}
          description: Containers start and read slowly.
      - alert: ChunkdMountsFail
        expr: sum by (instance) (increase(chunkd_mount_errors_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanize }} mounts failed on {{ $labels.instance }} in 15 minutes'
          description: New containers fall back to containerd's own pull, or do not start.
  - name: chunkd-node
    rules:
      - alert: ChunkdDiskErrors
        expr: >-
          increase(chunkd_gate_sync_errors_total[15m]) > 0 or increase(chunkd_gate_fill_write_errors_total[15m]) > 0
          or increase(chunkd_gate_map_fallbacks_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The cache disk of {{ $labels.instance }} rejects writes or corrupts files
          description: The disk is full, failing or read-only. Data that was not safely written is fetched again.
      - alert: ChunkdDiskShort
        expr: chunkd_disk_short == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full and no image can be removed
          description: Reads continue until only 2% of the disk is free. Then chunkgate stops writing, and reads of new data fail.
      - alert: ChunkdGateRestarts
        expr: increase(chunkd_gate_restarts_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: chunkgate's worker process on {{ $labels.instance }} was restarted {{ $value | humanize }} times
          description: Its supervisor took over each time, and no read failed because of it.
      - alert: ChunkdCatalogueErrors
        expr: sum by (instance) (increase(chunkd_catalogue_errors_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The catalogue of {{ $labels.instance }} has errors
          description: Eviction and chunk sharing between images are degraded; reads are not affected.
  - name: chunkd-cluster
    rules:
      - alert: ChunkdCertificateExpired
        # The alert comes ten minutes before the end, so that there is time. 0: no certificate is configured.
        expr: chunkd_certificate_expiry_seconds > 0 and chunkd_certificate_expiry_seconds - time() < 600
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} is expiring and has not been renewed
          description: Without a certificate, the node has no peers and fetches everything from the registry.
      - alert: ChunkdCertificateNotRenewed
        # Certificates that live for hours change every day: ChunkdCertificateExpired covers them.
        expr: >-
          chunkd_certificate_expiry_seconds > 0 and chunkd_certificate_expiry_seconds - time() < 604800
          and changes(chunkd_certificate_expiry_seconds[1d]) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in less than a week
          description: It should have been renewed by now.
      - alert: ChunkdPeersLost
        # Nodes that were scaled down are no longer scraped either.
        expr: >-
          chunkd_cluster_members{state="alive"} < 0.5 * max_over_time(chunkd_cluster_members{state="alive"}[6h])
          < on (job) group_left () 0.5 * count by (job) (chunkd_cluster_members{state="alive"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees {{ $value }} peers, less than half of the running agents'
          description: The network is partitioned, or the other nodes reject the certificates.
      - alert: ChunkdPeersRefused
        expr: sum by (instance, reason) (increase(chunkd_peer_refusals_total[15m])) > 20
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} rejects connections: {{ $labels.reason }}'
          description: Certificates do not match, or a program that is not a node is connecting.
      - alert: ChunkdPortTaken
        expr: sum by (instance, port) (increase(chunkd_listen_errors_total[10m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot listen for {{ $labels.port }}'
          description: Another process is using the port. If it is the mirror's, containerd sends it registry passwords.
      - alert: ChunkdRegistryFailing
        expr: >-
          sum by (instance, source) (rate(chunkd_fetch_errors_total{source=~"registry.*"}[10m]))
          > 0.1 * sum by (instance, source) (rate(chunkd_fetched_chunks_total{source=~"registry.*"}[10m])) + 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.source }} is failing requests from {{ $labels.instance }}'
          description: More than one error per ten chunks. Peers and retries may hide it from readers.
      - alert: ChunkdMirrorFailing
        # A node that stops, or an image larger than the quota, is no reason for an alert.
        expr: sum by (instance, reason) (increase(chunkd_mirror_failures_total{reason!="stopping"}[15m])) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Layers of OCI images bypass the mirror on {{ $labels.instance }}: {{ $labels.reason }}'
          description: Pulls fall back to the registry, which then serves each node separately.
      - alert: ChunkdMirrorBypassed
        # A single pull may have met a restart of the mirror.
        expr: chunkd_mirror_bypassed_pulls >= 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Pulls on {{ $labels.instance }} bypass the mirror
          description: containerd has pulled images while the mirror got no request. Run helm test, which names the missing step.
      - alert: ChunkdOffloadLow
        # Only nodes with at least two peers count, and only once the registry has served them 10 GiB in an hour.
        expr: >-
          sum by (job) (increase(chunkd_downloaded_bytes_total{source="registry"}[1h])
          and on (instance, job) chunkd_cluster_members{state="alive"} >= 3) > 10 * 2^30
          > 4 * sum by (job) (increase(chunkd_downloaded_bytes_total{source!="registry"}[1h]))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Registries served {{ $value | humanize1024 }}B in the last hour, over 80% of all downloads
          description: The nodes see each other but share little. This is expected if each image runs on only one node.
      - alert: ChunkdPrivateImagesNotRetained
        expr: sum by (instance, job) (chunkd_retention_images{reason="unauthorized"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The holders may not keep {{ $value }} private images of {{ $labels.instance }}
          description: chunkctl doctor on that node names them. Set retain.trustHolders, or give the holders credentials.
      - alert: ChunkdPreheatFailing
        # A retry takes an image out of this state for a moment.
        expr: max_over_time(chunkd_preheat_images{state="failed"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot preheat {{ $value }} images'
          description: The node keeps retrying. chunkctl images --cluster shows the cause.
      - alert: ChunkdPreheatListInvalid
        expr: chunkd_preheat_list_invalid == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot load its preheat list or labels'
          description: Changes to the list do not take effect on this node.
  # A job belongs to the issuer or the indexer if it has the chart's component label, or recently had their metrics.
  - name: chunkd-issuer
    rules:
      - alert: ChunkdIssuerDown
        expr: >-
          count by (job) (up{component="chunkd-issuer"} or count_over_time(chunkd_issuer_ca_expiry_seconds[1d]))
          unless count by (job) (chunkd_issuer_ca_expiry_seconds > 0)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: No replica of the certificate issuer {{ $labels.job }} is ready
          description: New nodes cannot join, and the others lose their peers when their certificates expire.
      - alert: ChunkdIssuerSyncFailing
        expr: increase(chunkd_issuer_ca_sync_errors_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The issuer {{ $labels.instance }} cannot load or publish the CA
          description: It keeps using the CA that it has in memory, if any, and would not become ready after a restart.
      - alert: ChunkdIssuerRequestsFailing
        expr: sum by (job, result) (increase(chunkd_issuer_requests_total{result!="issued"}[10m])) > 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Certificate requests to {{ $labels.job }} keep failing: {{ $labels.result }}'
          description: Some client gets no certificate. The issuer's log has the reason.
      - alert: ChunkdIssuerCAExpiring
        expr: min by (job) (chunkd_issuer_ca_expiry_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The CA of {{ $labels.job }} expires in {{ $value | humanizeDuration }}
          description: It is not renewed automatically. When it expires, all nodes lose their peers.
  - name: chunkd-indexer
    rules:
      - alert: ChunkdIndexerDown
        expr: >-
          count by (job) (up{component="chunkd-indexer"} or count_over_time(chunkd_indexer_ready[1d]))
          unless count by (job) (chunkd_indexer_ready == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The indexer {{ $labels.job }} is down or has no valid certificate
          description: Images without a reachable index are downloaded in full before their containers start.
      - alert: ChunkdIndexerUnreachable
        expr: >-
          sum by (job) (increase(chunkd_lazy_indexes_total{result="unasked"}[30m])) > 2.5
          > sum by (job) (increase(chunkd_lazy_indexes_total{result="asked"}[30m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Most requests from the nodes of {{ $labels.job }} to the indexer fail
          description: The indexer is unreachable, overloaded or out of disk space, so new images get no index.
      - alert: ChunkdIndexingFailing
        expr: increase(chunkd_lazy_indexes_total{result="failed"}[1h]) > 2.5
        labels: {severity: warning}
        annotations:
          summary: Indexing failed at least three times on {{ $labels.instance }} in the last hour
          description: The affected images do not start lazily. The indexer's log names them.
  - name: chunkd-controller
    rules:
      - alert: ChunkdControllerDown
        expr: >-
          count by (job) (up{component="chunkd-controller"} or count_over_time(chunkd_controller_ready[1d]))
          unless count by (job) (chunkd_controller_ready == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No replica of the controller {{ $labels.job }} is ready
          description: New nodes keep their startup taint, and run no workloads.
      - alert: ChunkdTaintNotRemoved
        expr: increase(chunkd_controller_api_errors_total[5m]) > 0 and chunkd_controller_tainted_nodes > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The requests of the controller {{ $labels.instance }} keep failing while nodes are tainted
          description: The API server or an admission webhook rejects them. The controller's log has the reason.
      - alert: ChunkdStartupTimeouts
        expr: sum by (job) (increase(chunkd_controller_taint_removals_total{reason=~"timed_out|refused"}[1h])) > 2.5
        labels: {severity: warning}
        annotations:
          summary: chunkd was not ready in time on at least three new nodes in the last hour
          description: The time limit passed or the installer refused them, and their pods started without chunkd. The nodes' events say why.
  - name: chunkd-installer
    rules:
      - alert: ChunkdNodeNotSetUp
        # Without `for` on the reason itself, which may change while the node stays as it is.
        expr: >-
          chunkd_installer_info{state!="done"} == 1 and on (instance, job) chunkd_installer_info offset 10m
          unless on (instance, job) max_over_time(chunkd_installer_info{state="done"}[10m]) == 1
        labels: {severity: warning}
        annotations:
          summary: New pods on {{ $labels.instance }} may not use chunkd
          description: 'The installer has not been done for ten minutes: {{ $labels.reason }}.'
      - alert: ChunkdAgentsMissing
        expr: max by (job) (chunkd_controller_missing_agents) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The agent does not start on {{ $value }} nodes
          description: The installer refuses them, or their pod cannot start. chunkctl stat --cluster names the nodes and the reasons.
