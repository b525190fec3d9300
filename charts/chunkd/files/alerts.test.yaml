# Tests of alerts.yaml: promtool test rules. Each alert fires alone, for its own fault, and not in normal operation.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a gap that counts up
    interval: 1m
    input_series:
      - {series: 'chunkd_integrity_gap_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIntegrityGap"}', value: 1}
  - name: a gap that was there when chunkd came up
    interval: 1m
    input_series:
      - {series: 'chunkd_integrity_gap_total{instance="n1", job="c"}', values: _x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIntegrityGap"}', value: 1}
  - name: a gap of yesterday
    interval: 1m
    input_series:
      - {series: 'chunkd_integrity_gap_total{instance="n1", job="c"}', values: 1x200}
    promql_expr_test:
      - eval_time: 3h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a false index
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_false_vouchers_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdFalseIndex"}', value: 1}
  - name: self events
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_self_events_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdSelfEvents"}', value: 1}
  - name: a mount that raised no event
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_unguarded_mounts_total{instance="n1", job="c"}', values: _x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdMountUnguarded"}', value: 1}
  - name: a chunk on disk is damaged
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_verify_failures_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskCorrupt"}', value: 1}
  - name: a peer complains
    interval: 1m
    input_series:
      - {series: 'chunkd_peer_complaints_total{instance="n1", job="c"}', values: 3x10 4x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskCorrupt"}', value: 1}
  - name: wrong bytes from a source
    interval: 1m
    input_series:
      - {series: 'chunkd_mismatched_chunks_total{instance="n1", job="c"}', values: 0x10 2x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdWrongBytesReceived"}', value: 1}
  - name: the gate refuses bytes
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_fill_mismatches_total{instance="n1", job="c"}', values: 0x10 2x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdWrongBytesReceived"}', value: 1}
  - name: a peer is quarantined
    interval: 1m
    input_series:
      - {series: 'chunkd_peer_quarantines_total{reason="wrong_bytes", instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdWrongBytesReceived"}', value: 1}
  - name: a blob is quarantined
    interval: 1m
    input_series:
      - {series: 'chunkd_quarantined_blobs{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdBlobQuarantined"}', value: 1}
  - name: the gate is away for a minute
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 1x10 0x0 1x50}
    promql_expr_test:
      - eval_time: 12m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a mirror-only node has no gate
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 0x50}
      - {series: 'chunkd_mirror_only{instance="n1", job="c"}', values: 1x50}
      - {series: 'chunkd_gate_connected{instance="n2", job="c"}', values: 0x50}
      - {series: 'chunkd_mirror_only{instance="n2", job="c"}', values: 0x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{instance="n2"}', value: 1}
  - name: the gate is away
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 1x10 0x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdGateAway"}', value: 1}
  - name: chunkd is gone
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 1x10 stale}
      - {series: 'up{instance="n1", job="c"}', values: 1x10 0x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdAgentDown"}', value: 1}
  - name: something else is gone
    interval: 1m
    input_series:
      - {series: 'up{instance="n1", job="c"}', values: 1x10 0x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: readers wait
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_oldest_blocked_seconds{instance="n1", job="c"}', values: 0x10 20x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdReadersBlocked"}', value: 1}
  - name: reads fail
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_denied_total{instance="n1", job="c"}', values: 0x10 7x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdReadsFailed"}', value: 1}
  - name: reads fail at a takeover
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_stale_denied_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdReadsFailed"}', value: 1}
  - name: misses are slow
    interval: 1m
    input_series:
      - {series: 'chunkd_miss_seconds_bucket{le="1", instance="n1", job="c"}', values: 0+90x60}
      - {series: 'chunkd_miss_seconds_bucket{le="10", instance="n1", job="c"}', values: 0+100x60}
      - {series: 'chunkd_miss_seconds_bucket{le="+Inf", instance="n1", job="c"}', values: 0+100x60}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdMissesSlow"}', value: 1}
  - name: mounts fail
    interval: 1m
    input_series:
      - {series: 'chunkd_mount_errors_total{reason="x", instance="n1", job="c"}', values: 0x10 9x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdMountsFail"}', value: 1}
  - name: one mount fails
    interval: 1m
    input_series:
      - {series: 'chunkd_mount_errors_total{reason="x", instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a sync fails
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_sync_errors_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskErrors"}', value: 1}
  - name: a write fails
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_fill_write_errors_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskErrors"}', value: 1}
  - name: a map is damaged
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_map_fallbacks_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskErrors"}', value: 1}
  - name: nothing can be removed from a full disk
    interval: 1m
    input_series:
      - {series: 'chunkd_disk_short{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 30m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdDiskShort"}', value: 1}
  - name: a running image has lost its sources
    interval: 1m
    input_series:
      - {series: 'chunkd_stranded_images{instance="n1", job="c"}', values: 0x10 1x10 0x10}
    promql_expr_test:
      - eval_time: 15m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdImageStranded"}', value: 1}
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: the gate restarts again and again
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_restarts_total{instance="n1", job="c"}', values: 0+1x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdGateRestarts"}', value: 1}
  - name: one upgrade of the gate
    interval: 1m
    input_series:
      - {series: 'chunkd_gate_restarts_total{instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: the catalogue fails
    interval: 1m
    input_series:
      - {series: 'chunkd_catalogue_errors_total{reason="x", instance="n1", job="c"}', values: 0x10 1x50}
    promql_expr_test:
      - eval_time: 14m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdCatalogueErrors"}', value: 1}
  - name: a certificate is over
    interval: 1m
    input_series:
      - {series: 'chunkd_certificate_expiry_seconds{instance="n1", job="c"}', values: 3600x100}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdCertificateExpired"}', value: 1}
  - name: no certificate
    interval: 1m
    input_series:
      - {series: 'chunkd_certificate_expiry_seconds{instance="n1", job="c"}', values: 0x100}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a certificate nobody renews
    interval: 1m
    input_series:
      - {series: 'chunkd_certificate_expiry_seconds{instance="n1", job="c"}', values: 500000x1600}
    promql_expr_test:
      - eval_time: 26h
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdCertificateNotRenewed"}', value: 1}
  - name: a certificate of an hour, renewed
    interval: 1m
    input_series:
      - {series: 'chunkd_certificate_expiry_seconds{instance="n1", job="c"}', values: 3600+1800x60}
    promql_expr_test:
      - eval_time: 50m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: peers are lost
    interval: 1m
    input_series:
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 5x10 1x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n2", job="c"}', values: 5x10 4x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n3", job="c"}', values: 5x10 4x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n4", job="c"}', values: 5x10 4x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n5", job="c"}', values: 5x10 4x50}
    promql_expr_test:
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPeersLost"}', value: 1}
  - name: the cluster scales down
    interval: 1m
    input_series:
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 5x10 2x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n2", job="c"}', values: 5x10 2x50}
      - {series: 'chunkd_cluster_members{state="alive", instance="n3", job="c"}', values: 5x10 stale}
      - {series: 'chunkd_cluster_members{state="alive", instance="n4", job="c"}', values: 5x10 stale}
      - {series: 'chunkd_cluster_members{state="alive", instance="n5", job="c"}', values: 5x10 stale}
    promql_expr_test:
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a peer is lost
    interval: 1m
    input_series:
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 9x10 8x50}
    promql_expr_test:
      - eval_time: 25m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: peers are refused
    interval: 1m
    input_series:
      - {series: 'chunkd_peer_refusals_total{reason="expired", instance="n1", job="c"}', values: 0+5x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPeersRefused"}', value: 1}
  - name: a port is taken
    interval: 1m
    input_series:
      - {series: 'chunkd_listen_errors_total{port="mirror", instance="n1", job="c"}', values: 0+2x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPortTaken"}', value: 1}
  - name: a port was taken for a moment
    interval: 1m
    input_series:
      - {series: 'chunkd_listen_errors_total{port="mirror", instance="n1", job="c"}', values: 0 2x60}
    promql_expr_test:
      - eval_time: 12m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a registry fails
    interval: 1m
    input_series:
      - {series: 'chunkd_fetch_errors_total{source="registry/r",reason="x", instance="n1", job="c"}', values: 0+60x60}
      - {series: 'chunkd_fetched_chunks_total{source="registry/r", instance="n1", job="c"}', values: 0+60x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdRegistryFailing"}', value: 1}
  - name: a registry fails now and then
    interval: 1m
    input_series:
      - {series: 'chunkd_fetch_errors_total{source="registry/r",reason="x", instance="n1", job="c"}', values: 0+1x60}
      - {series: 'chunkd_fetched_chunks_total{source="registry/r", instance="n1", job="c"}', values: 0+600x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a peer fails
    interval: 1m
    input_series:
      - {series: 'chunkd_fetch_errors_total{source="peer",reason="x", instance="n1", job="c"}', values: 0+60x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: the mirror cannot get layers
    interval: 1m
    input_series:
      - {series: 'chunkd_mirror_failures_total{reason="disk", instance="n1", job="c"}', values: 0+1x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdMirrorFailing"}', value: 1}
  - name: the mirror is stopping
    interval: 1m
    input_series:
      - {series: 'chunkd_mirror_failures_total{reason="stopping", instance="n1", job="c"}', values: 0+1x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: pulls bypass the mirror
    interval: 1m
    input_series:
      - {series: 'chunkd_mirror_bypassed_pulls{instance="n1", job="c"}', values: 0x5 1x5 2x50}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdMirrorBypassed"}', value: 1}
  - name: one pull has bypassed the mirror
    interval: 1m
    input_series:
      - {series: 'chunkd_mirror_bypassed_pulls{instance="n1", job="c"}', values: 1x60}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a later pull has used the mirror
    interval: 1m
    input_series:
      - {series: 'chunkd_mirror_bypassed_pulls{instance="n1", job="c"}', values: 3x35 0x25}
    promql_expr_test:
      - eval_time: 40m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: the registry serves nearly everything
    interval: 1m
    input_series:
      - {series: 'chunkd_downloaded_bytes_total{source="registry", instance="n1", job="c"}', values: 0+1000000000x60}
      - {series: 'chunkd_downloaded_bytes_total{source="peer", instance="n1", job="c"}', values: 0+100000000x60}
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 5x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdOffloadLow"}', value: 1}
  - name: peers serve half
    interval: 1m
    input_series:
      - {series: 'chunkd_downloaded_bytes_total{source="registry", instance="n1", job="c"}', values: 0+1000000000x60}
      - {series: 'chunkd_downloaded_bytes_total{source="peer", instance="n1", job="c"}', values: 0+1000000000x60}
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 5x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a quiet cluster uses the registry
    interval: 1m
    input_series:
      - {series: 'chunkd_downloaded_bytes_total{source="registry", instance="n1", job="c"}', values: 0+1000000x60}
      - {series: 'chunkd_downloaded_bytes_total{source="peer", instance="n1", job="c"}', values: 0+0x60}
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 5x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a single node uses the registry
    interval: 1m
    input_series:
      - {series: 'chunkd_downloaded_bytes_total{source="registry", instance="n1", job="c"}', values: 0+1000000000x60}
      - {series: 'chunkd_downloaded_bytes_total{source="peer", instance="n1", job="c"}', values: 0+0x60}
      - {series: 'chunkd_cluster_members{state="alive", instance="n1", job="c"}', values: 1x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: preheating fails between retries
    interval: 1m
    input_series:
      - {series: 'chunkd_preheat_images{state="failed", instance="n1", job="c"}', values: 1x50 0 1x10}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPreheatFailing"}', value: 1}
  - name: the preheat list is invalid
    interval: 1m
    input_series:
      - {series: 'chunkd_preheat_list_invalid{instance="n1", job="c"}', values: 1x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPreheatListInvalid"}', value: 1}
  - name: the issuer's pod is gone
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_expiry_seconds{instance="n1", job="c"}', values: 900000000x10 stale}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerDown"}', value: 1}
  - name: the issuer never started
    interval: 1m
    input_series:
      - {series: 'up{component="chunkd-issuer", instance="n1", job="c"}', values: 0x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerDown"}', value: 1}
  - name: the issuer has no CA
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_expiry_seconds{instance="n1", job="c"}', values: 0x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerDown"}', value: 1}
  - name: the issuer's pod was replaced
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_expiry_seconds{instance="n1", job="c"}', values: 900000000x10 stale}
      - {series: 'chunkd_issuer_ca_expiry_seconds{instance="n2", job="c"}', values: _x12 900000000x50}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: the CA cannot be loaded
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_sync_errors_total{instance="n1", job="c"}', values: 0+60x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerSyncFailing"}', value: 1}
  - name: the API server restarted once
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_sync_errors_total{instance="n1", job="c"}', values: 0x44 30x15}
      - {series: 'chunkd_issuer_requests_total{result="unavailable", instance="n1", job="c"}', values: 0x44 30x15}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: certificate requests are refused
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_requests_total{result="forbidden", instance="n1", job="c"}', values: 0+2x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerRequestsFailing"}', value: 1}
  - name: the CA expires in ten days
    interval: 1m
    input_series:
      - {series: 'chunkd_issuer_ca_expiry_seconds{instance="n1", job="c"}', values: 864000x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIssuerCAExpiring"}', value: 1}
  - name: the indexer needs no gate
    interval: 1m
    input_series:
      - {series: 'chunkd_indexer_ready{instance="n1", job="c"}', values: 1x60}
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 0x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a dead indexer is not a dead agent
    interval: 1m
    input_series:
      - {series: 'chunkd_indexer_ready{instance="n1", job="c"}', values: 1x10 stale}
      - {series: 'chunkd_gate_connected{instance="n1", job="c"}', values: 0x10 stale}
      - {series: 'up{instance="n1", job="c"}', values: 1x10 0x50}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIndexerDown"}', value: 1}
  - name: the indexer has no certificate
    interval: 1m
    input_series:
      - {series: 'chunkd_indexer_ready{instance="n1", job="c"}', values: 0x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIndexerDown"}', value: 1}
  - name: nodes cannot reach the indexer
    interval: 1m
    input_series:
      - {series: 'chunkd_lazy_indexes_total{result="unasked", instance="n1", job="c"}', values: 0+1x60}
      - {series: 'chunkd_lazy_indexes_total{result="asked", instance="n1", job="c"}', values: 5x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIndexerUnreachable"}', value: 1}
  - name: most requests reach the indexer
    interval: 1m
    input_series:
      - {series: 'chunkd_lazy_indexes_total{result="unasked", instance="n1", job="c"}', values: 0+1x60}
      - {series: 'chunkd_lazy_indexes_total{result="asked", instance="n1", job="c"}', values: 0+9x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: indexing keeps failing
    interval: 1m
    input_series:
      - {series: 'chunkd_lazy_indexes_total{result="failed", instance="n1", job="c"}', values: 0+1x60}
    promql_expr_test:
      - eval_time: 55m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdIndexingFailing"}', value: 1}
  - name: the controller never started
    interval: 1m
    input_series:
      - {series: 'up{component="chunkd-controller", instance="a", job="k"}', values: 0x30}
    promql_expr_test:
      - eval_time: 10m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdControllerDown"}', value: 1}
  - name: one replica of the controller is enough
    interval: 1m
    input_series:
      - {series: 'chunkd_controller_ready{instance="a", job="k"}', values: 0x30}
      - {series: 'chunkd_controller_ready{instance="b", job="k"}', values: 1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
  - name: a webhook keeps the taints
    interval: 1m
    input_series:
      - {series: 'chunkd_controller_api_errors_total{instance="a", job="k"}', values: 0+9x30}
      - {series: 'chunkd_controller_tainted_nodes{instance="a", job="k"}', values: 1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdTaintNotRemoved"}', value: 1}
  - name: new nodes are refused
    interval: 1m
    input_series:
      - {series: 'chunkd_controller_taint_removals_total{reason="refused", instance="a", job="k"}', values: 0+1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdStartupTimeouts"}', value: 1}
  - name: new nodes time out
    interval: 1m
    input_series:
      - {series: 'chunkd_controller_taint_removals_total{reason="timed_out", instance="a", job="k"}', values: 0+1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdStartupTimeouts"}', value: 1}
  - name: one node stops using chunkd for changing reasons, and a new one is still starting
    interval: 1m
    input_series:
      - {series: 'chunkd_installer_info{state="done", instance="a", job="k"}', values: 1x9 0x20}
      - {series: 'chunkd_installer_info{state="waiting", reason="busy", instance="a", job="k"}', values: 0x9 1x7 0x12}
      - {series: 'chunkd_installer_info{state="incomplete", reason="kata", instance="a", job="k"}', values: 0x17 1x12}
      - {series: 'chunkd_installer_info{state="waiting", reason="busy", instance="b", job="k"}', values: _x14 1x15}
    promql_expr_test:
      - eval_time: 18m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples: []
      - eval_time: 21m
        expr: count by (alertname, reason) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdNodeNotSetUp", reason="kata"}', value: 1}
  - name: a node has no agent
    interval: 1m
    input_series:
      - {series: 'chunkd_controller_missing_agents{instance="a", job="k"}', values: 1x30}
      - {series: 'chunkd_controller_missing_agents{instance="b", job="k"}', values: 1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdAgentsMissing"}', value: 1}
  - name: the holders refuse one node's private images, and another's only for a while
    interval: 1m
    input_series:
      - {series: 'chunkd_retention_images{copies="0", reason="unauthorized", instance="a", job="k"}', values: 2x30}
      - {series: 'chunkd_retention_images{copies="0", reason="unauthorized", instance="b", job="k"}', values: 1x5 0x25}
      - {series: 'chunkd_retention_images{copies="2", reason="none", instance="b", job="k"}', values: 1x30}
    promql_expr_test:
      - eval_time: 20m
        expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="ChunkdPrivateImagesNotRetained", instance="a"}', value: 1}
