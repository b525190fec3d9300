# Alert rules of chunkd. Usable as a rule file of Prometheus as it is; docs/operate/alerts.md has a runbook for each.
# Tested by alerts.test.yaml (make chart).
groups:
  - name: chunkd-integrity
    rules:
      - alert: ChunkdIntegrityGap
        # The count may be there from the first scrape on, which increase() does not see.
        expr: increase(chunkd_integrity_gap_total[1h]) > 0 or (chunkd_integrity_gap_total > 0 unless chunkd_integrity_gap_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: Readers on {{ $labels.instance }} may have seen zeros
          description: chunkgate and its keeper were lost while partly fetched images were mounted. These images are tainted.
      - alert: ChunkdFalseIndex
        expr: increase(chunkd_gate_false_vouchers_total[1h]) > 0 or (chunkd_gate_false_vouchers_total > 0 unless chunkd_gate_false_vouchers_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: A lazy index on {{ $labels.instance }} does not match its layer
          description: An indexer has signed other content than the image has. Images with that layer are tainted, and other nodes may use the same index.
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
          description: Absent data would have been read as zeros. No reader saw any.
      - alert: ChunkdDiskCorrupt
        expr: increase(chunkd_gate_verify_failures_total[1h]) > 0 or increase(chunkd_peer_complaints_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The cache disk of {{ $labels.instance }} gives other bytes than were written
          description: A check of the chunks on disk failed, or peers got wrong bytes from this node.
      - alert: ChunkdWrongBytesReceived
        expr: >-
          increase(chunkd_mismatched_chunks_total[1h]) > 0 or increase(chunkd_gate_fill_mismatches_total[1h]) > 0
          or increase(chunkd_peer_quarantines_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A source sent {{ $labels.instance }} wrong bytes
          description: They were refused; no reader saw them. The log names the source.
      - alert: ChunkdBlobQuarantined
        expr: chunkd_quarantined_blobs > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} blobs are quarantined on {{ $labels.instance }}'
          description: The registry itself gave bytes that are not what the manifest names.
  - name: chunkd-reads
    rules:
      - alert: ChunkdGateAway
        expr: chunkd_gate_connected == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: chunkd on {{ $labels.instance }} has no connection to chunkgate
          description: Misses are not served, and fail after gate.agentAwayDeadline.
      - alert: ChunkdAgentDown
        # Only for targets that were once chunkd, since the job may have any name.
        expr: up == 0 and on (instance, job) count_over_time(chunkd_gate_connected[6h])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: chunkd on {{ $labels.instance }} does not answer
          description: Resident data can be read; misses wait, and fail after gate.agentAwayDeadline.
      - alert: ChunkdReadersBlocked
        expr: chunkd_gate_oldest_blocked_seconds > 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A read on {{ $labels.instance }} has waited {{ $value | humanizeDuration }}
          description: Reads wait for chunks that no source gives.
      - alert: ChunkdReadsFailed
        expr: increase(chunkd_gate_denied_total[10m]) > 0 or increase(chunkd_gate_stale_denied_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: Reads on {{ $labels.instance }} ended with EIO
          description: '{{ $value | humanize }} reads in ten minutes got an error.'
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
          summary: One in a hundred misses on {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more
          description: Containers start and read slowly.
      - alert: ChunkdMountsFail
        expr: sum by (instance) (increase(chunkd_mount_errors_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanize }} mounts failed on {{ $labels.instance }} in 15 minutes'
          description: New containers fall back to the ordinary pull, or do not start.
  - name: chunkd-node
    rules:
      - alert: ChunkdDiskErrors
        expr: >-
          increase(chunkd_gate_sync_errors_total[15m]) > 0 or increase(chunkd_gate_fill_write_errors_total[15m]) > 0
          or increase(chunkd_gate_map_fallbacks_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The cache disk of {{ $labels.instance }} refuses writes or damages files
          description: The disk is full, failing or read-only. Data that was not safely written is fetched again.
      - alert: ChunkdDiskShort
        expr: chunkd_disk_short == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full and no image can be removed
          description: Reads go on until chunkgate stops at the last two percent. Then reads of new data fail.
      - alert: ChunkdGateRestarts
        expr: increase(chunkd_gate_restarts_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: chunkgate's working process on {{ $labels.instance }} was started again {{ $value | humanize }} times
          description: Its keeper took over each time, and no read failed because of it.
      - alert: ChunkdCatalogueErrors
        expr: sum by (instance) (increase(chunkd_catalogue_errors_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: The catalogue of {{ $labels.instance }} has errors
          description: Sharing of chunks between images and eviction suffer; reads do not.
  - name: chunkd-cluster
    rules:
      - alert: ChunkdCertificateExpired
        # The alert comes ten minutes before the end, so that there is time. 0: no certificate is configured.
        expr: chunkd_certificate_expiry_seconds > 0 and chunkd_certificate_expiry_seconds - time() < 600
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} ends, and has not been renewed
          description: Without one the node has no peers and fetches everything from the registry.
      - alert: ChunkdCertificateNotRenewed
        # Certificates that live for hours change every day: ChunkdCertificateExpired covers them.
        expr: >-
          chunkd_certificate_expiry_seconds > 0 and chunkd_certificate_expiry_seconds - time() < 604800
          and changes(chunkd_certificate_expiry_seconds[1d]) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} ends in less than a week
          description: It should have been renewed by now.
      - alert: ChunkdPeersLost
        expr: >-
          chunkd_cluster_members{state="alive"} < 0.5 * max_over_time(chunkd_cluster_members{state="alive"}[6h])
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} sees {{ $value }} peers, less than half of what it saw today'
          description: A partition, or certificates that the others refuse.
      - alert: ChunkdPeersRefused
        expr: sum by (instance, reason) (increase(chunkd_peer_refusals_total[15m])) > 20
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses connections: {{ $labels.reason }}'
          description: Certificates do not fit, or a program that is no node connects.
      - alert: ChunkdPortTaken
        expr: sum by (instance, port) (increase(chunkd_listen_errors_total[10m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot listen for {{ $labels.port }}'
          description: Another process has the port. If it is the mirror's, containerd sends it registry passwords.
      - alert: ChunkdRegistryFailing
        expr: >-
          sum by (instance, source) (rate(chunkd_fetch_errors_total{source=~"registry.*"}[10m]))
          > 0.1 * sum by (instance, source) (rate(chunkd_fetched_chunks_total{source=~"registry.*"}[10m])) + 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.source }} fails requests of {{ $labels.instance }}'
          description: More than one error on ten chunks. Peers and retries may hide it from readers.
      - alert: ChunkdMirrorFailing
        # A node that stops, or an image larger than the quota, is no reason for an alert.
        expr: sum by (instance, reason) (increase(chunkd_mirror_failures_total{reason!~"stopping|quota"}[15m])) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Layers of ordinary images come past the mirror of {{ $labels.instance }}: {{ $labels.reason }}'
          description: Pulls go on from the registry, which serves each node by itself.
