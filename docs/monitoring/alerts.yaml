# Alerts for Prometheus. Scrape /metrics at the --http-listen address of every node, and use a separate job for each
# cluster: the rules identify a cluster by its `job` label. `action` tells what to do first.
groups:
  - name: elastickv-availability
    rules:
      # `up` has no label that tells the product. So the rule takes the jobs that have reported a node within a day.
      - alert: ElastickvNodeDown
        expr: up == 0 and on (job) max_over_time(elastickv_build_info[1d])
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer, or rejects the credentials of Prometheus"
          action: "See which members answer: elastickv-admin cluster status"
      - alert: ElastickvNodeNotReady
        expr: elastickv_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          action: "See the reason: elastickv-admin cluster status -o wide"
      - alert: ElastickvNoLeader
        expr: sum by (job, group) (elastickv_raft_is_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "group {{ $labels.group }} has no leader and rejects writes"
          action: "See the cause and the way out: elastickv-admin doctor"
      - alert: ElastickvNoQuorum
        expr: min by (job, group) (elastickv_raft_has_quorum) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a member of group {{ $labels.group }} cannot reach a majority"
          action: "See which members answer: elastickv-admin cluster status"
      - alert: ElastickvNoCommit
        expr: max by (job, group) (elastickv_group_commits) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "group {{ $labels.group }} commits nothing, so its writes fail"
          action: "See the cause and the way out: elastickv-admin doctor"
      - alert: ElastickvCommitsSlow
        expr: max by (job, group) (elastickv_group_slow) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "each commit of group {{ $labels.group }} takes half a second or longer"
          action: "See the sync times and the load: elastickv-admin cluster activity"
      - alert: ElastickvUnhealthy
        expr: max by (job) (elastickv_healthy) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a member is down, behind or cut off, so the cluster may survive fewer failures"
          action: "See the cause: elastickv-admin doctor"
      - alert: ElastickvRangesUnavailable
        expr: max by (job) (elastickv_unavailable_groups) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} groups cannot commit, so requests for their keys fail"
          action: "See the ranges and the next step: elastickv-admin doctor"
      - alert: ElastickvRangesUnderReplicated
        expr: max by (job) (elastickv_under_replicated_groups) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} data groups have too few working replicas"
          action: "See the ranges and the next step: elastickv-admin doctor"
      # A member that lags reports an older state, so the youngest age counts.
      - alert: ElastickvBackupOld
        expr: min by (job) (elastickv_backup_age_seconds) > 300 + 4 * max by (job) (elastickv_backup_interval_seconds > 0)
        labels: {severity: warning}
        annotations:
          summary: "no backup has the writes of the last {{ $value | humanizeDuration }}"
          action: "See the cause: elastickv-admin backup list"
      - alert: ElastickvBackupsHaveAGap
        expr: min by (job) (elastickv_backup_hold_expired) == 1
        labels: {severity: critical}
        annotations:
          summary: "backups have failed for so long that garbage collection no longer waits for them"
          action: "See the cause: elastickv-admin backup list"
      - alert: ElastickvBackupDamaged
        expr: min by (job) (elastickv_backups_damaged) > 0
        labels: {severity: critical}
        annotations:
          summary: "a backup has missing or damaged objects"
          action: "See which: elastickv-admin backup list"
      - alert: ElastickvBackupUnverified
        expr: min by (job) (elastickv_backup_unverified_seconds) > 3 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a backup has not been verified for {{ $value | humanizeDuration }}"
          action: "See which: elastickv-admin backup list"
      - alert: ElastickvWorkerFailing
        expr: elastickv_failing_workers > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the background worker '{{ $labels.worker }}' of {{ $labels.instance }} keeps failing"
          action: "See its last error: elastickv-admin doctor"
      - alert: ElastickvCertificateExpiresSoon
        expr: (elastickv_certificate_expires_unix_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in less than 30 days"
          action: "If it is client-tls-cert, get a new one from its CA. Otherwise: elastickv-admin certs renew --dir DIR"
      - alert: ElastickvCertificateExpires
        expr: (elastickv_certificate_expires_unix_seconds > 0) - time() < 3 * 86400
        labels: {severity: critical}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in less than 3 days; then no client or member can connect"
          action: "If it is client-tls-cert, get a new one from its CA. Otherwise: elastickv-admin certs renew --dir DIR"
      - alert: ElastickvClientCertificateExpiresSoon
        expr: max without (instance) (elastickv_client_certificate_expires_unix_seconds) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate of the client {{ $labels.client }} expires in less than 30 days"
          action: "`doctor` names the client. Renew its certificate, and give it to the client. The alert ends when the client has used it: elastickv-admin certs renew --dir DIR"
      - alert: ElastickvAuthorityExpiresSoon
        expr: (elastickv_ca_expires_unix_seconds > 0) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a CA that {{ $labels.instance }} trusts expires in less than 90 days"
          action: "Add a new CA to tls-ca on all nodes and clients, replace all certificates, then remove the old CA"
      - alert: ElastickvCredentialExpiresSoon
        expr: (elastickv_credential_expires_unix_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a token or an access key that {{ $labels.instance }} accepts expires in less than 14 days"
          action: "See which one, with the role admin: elastickv-admin doctor"
      - alert: ElastickvAccessFilesRefused
        expr: elastickv_access_file_refused == 1 or elastickv_certificates_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot load its access file or certificates and keeps using the previous ones"
          action: "Fix the file named in the log of the node. Until then, removed identities still have access, and the node cannot restart"
      - alert: ElastickvReplicaBehind
        expr: elastickv_lag_seconds > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "a replica of group {{ $labels.group }} is {{ $value }} seconds behind"
          action: "See the member and the reason: elastickv-admin doctor"
      - alert: ElastickvLeaderChangesOften
        expr: max by (job, group) (increase(elastickv_raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "group {{ $labels.group }} had more than five elections within 15 minutes"
          action: "Look for overloaded machines or packet loss: elastickv-admin cluster status -o wide"
      - alert: ElastickvWritesPileUp
        expr: elastickv_waiting_writes > 4096
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the write queue of {{ $labels.instance }} is half full; the node rejects writes when more than 8,192 are waiting"
          action: "See which stage is slow: elastickv_write_stage_seconds"
      - alert: ElastickvSlowRequests
        expr: sum by (job, instance) (rate(elastickv_slow_requests_total[5m])) > 1
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has more than one slow request per second (see --slow-request)"
          action: "Look for \"slow request\" in its log, and see which stage is slow: elastickv_write_stage_seconds"

  # Adjust these limits to your applications. `elastickv-admin sqs list` shows the name for the id of a queue.
  - name: elastickv-queues
    rules:
      - alert: ElastickvQueueDeep
        expr: max by (job, queue) (elastickv_sqs_messages{state="visible", dead_letter="false"}) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} messages wait in the queue with the id {{ $labels.queue }}"
          action: "Find the queue with `elastickv-admin sqs list`, and check or add its consumers"
      - alert: ElastickvQueueMessageOld
        expr: max by (job, queue) (elastickv_sqs_oldest_message_age_seconds{dead_letter="false"}) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the queue with the id {{ $labels.queue }} has a message that is more than an hour old"
          action: "Find the queue with `elastickv-admin sqs list`, and look at the message: elastickv-admin sqs show QUEUE"
      - alert: ElastickvDeadLetters
        expr: max by (job, queue) (elastickv_sqs_messages{state="visible", dead_letter="true"}) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $value }} messages are in the dead-letter queue with the id {{ $labels.queue }}"
          action: "Look at them with `elastickv-admin sqs show QUEUE`. After the fix: elastickv-admin sqs redrive QUEUE"

  - name: elastickv-disk-and-clock
    rules:
      - alert: ElastickvRowsLost
        expr: elastickv_lost_rows > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} finds no intact copy of {{ $value }} rows"
          action: "See what to restore: elastickv-admin doctor"
      - alert: ElastickvReplicaDiffers
        expr: elastickv_replica_differs == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found that its data differs from that of other replicas"
          action: "See whether it was rebuilt: elastickv-admin doctor"
      - alert: ElastickvFilesDamaged
        expr: elastickv_damaged_files_total > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged files, so its disk may be failing"
          action: "See the files: elastickv-admin doctor"
      - alert: ElastickvDiskSlow
        expr: elastickv_disk_slow == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "writes on {{ $labels.instance }} wait long for the disk"
          action: "See which members are affected: elastickv-admin doctor"
      - alert: ElastickvMuchData
        expr: elastickv_disk_data_ratio >= 0.65
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little free space beside its data, so copies and key changes may not fit"
          action: "Add space or delete data. See the sizes: elastickv-admin cluster status -o wide"
      - alert: ElastickvQuotaNearlyFull
        expr: elastickv_quota_used_bytes / elastickv_quota_limit_bytes >= 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.resource }} has used 90 % of its storage quota; at 100 %, its writes are refused"
          action: "Delete data or raise the quota. See the names: elastickv-admin quota list"
      - alert: ElastickvDiskFull
        expr: elastickv_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: "the disk of {{ $labels.instance }} is full; writes stop if a majority of a group is full or down"
          action: "Free or add disk space; no restart is needed. See what fills it: elastickv-admin doctor"
      - alert: ElastickvDiskSoonFull
        expr: predict_linear(elastickv_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} will be full within a day, based on the last six hours"
          action: "Add disk space, or delete data: elastickv-admin kv delete-range"
      - alert: ElastickvClockStepRefused
        expr: elastickv_clock_refused_step_seconds != 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports that the clocks of the voters have jumped; the cluster keeps its own time"
          action: "If the clocks are wrong, correct them, and do not restart all voters. Otherwise: elastickv-admin cluster accept-clocks"
      - alert: ElastickvLogLinesLost
        expr: increase(elastickv_lost_log_lines_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write its log, so it loses lines, including audit lines"
          action: "Repair the program that reads the standard error of the node, or free space for the log file"
      - alert: ElastickvClockMoved
        expr: abs(elastickv_clock_skew_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the wall clock of {{ $labels.instance }} differs from the cluster's time by more than a second"
          action: "Fix the time synchronization of that machine. No data is lost, but encryption operations may be refused"

  - name: elastickv-encryption
    rules:
      - alert: ElastickvDecryptionFails
        expr: increase(elastickv_encryption_decrypt_failures_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot decrypt some data: {{ $labels.reason }}"
          action: "Find the affected rows and their encryption key: elastickv-admin encryption status --verify"
      - alert: ElastickvKeyNotUnwrapped
        expr: elastickv_encryption_pending_keys > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot unwrap a data encryption key of the cluster"
          action: "Test the KEK on that machine: elastickv-admin kms check URI"
      - alert: ElastickvEncryptsUnderOldKey
        expr: elastickv_encryption_encrypting_dek_id != on (instance, purpose) elastickv_encryption_active_dek_id
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} still encrypts with a replaced {{ $labels.purpose }} key"
          action: "Check whether the node can use the new key: elastickv-admin encryption status"
      - alert: ElastickvMembersDisagreeOnTheActiveKey
        expr: count by (job, purpose) (count_values by (job, purpose) ("key", elastickv_encryption_active_dek_id)) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "members have different active {{ $labels.purpose }} keys: at least one of them is behind"
          action: "See which member is behind: elastickv-admin encryption status"
      - alert: ElastickvNoncesRunOut
        expr: elastickv_encryption_writes_per_dek > 206158430208
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used three quarters of its nonces for key {{ $labels.key_id }}"
          action: "Rotate the key: elastickv-admin encryption rotate-dek --purpose storage (or raft)"
      - alert: ElastickvEpochsRunOut
        expr: elastickv_encryption_local_epoch > 65280
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can restart only a few more times with key {{ $labels.key_id }}"
          action: "Rotate the key: elastickv-admin encryption rotate-dek --purpose storage (or raft)"
      - alert: ElastickvWrappingKeySlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(elastickv_encryption_kek_unwrap_seconds_bucket[15m]))) > 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs more than two seconds to unwrap a key with the KEK"
          action: "This delays the startup of nodes and the rotation of keys. Test the KEK: elastickv-admin kms check URI"
      - alert: ElastickvKekCallsFail
        expr: sum by (job, instance, provider) (increase(elastickv_encryption_kek_call_seconds_count{outcome=~"unavailable|failed"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} gets errors when it uses its KEK ({{ $labels.provider }})"
          action: "Do not restart nodes until this is fixed. Test the KEK on that machine: elastickv-admin kms check URI"
      - alert: ElastickvRewriteStands
        expr: elastickv_encryption_rewrite_remaining_rows > 0 and changes(elastickv_encryption_rewrite_rows_total[30m]) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the rewrite on {{ $labels.instance }} has made no progress for half an hour"
          action: "See what the rewrite is waiting for: elastickv-admin encryption rewrite status"
      - alert: ElastickvDekOverdue
        expr: max by (job) (elastickv_encryption_overdue_seconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a DEK of {{ $labels.job }} is older than the policy allows"
          action: "See what the replacement waits for: elastickv-admin encryption policy"
      - alert: ElastickvExposed
        expr: max by (job) (elastickv_encryption_exposure_findings) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "a stolen disk or backup of {{ $labels.job }} would reveal data, or would give access"
          action: "See the causes: elastickv-admin doctor"
      - alert: ElastickvKekSettingsRefused
        expr: elastickv_kek_settings_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use the KEKs in its settings, so its next start may fail"
          action: "See the cause: elastickv-admin encryption status"
      - alert: ElastickvGateRefused
        expr: increase(elastickv_encryption_gate_refusals_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "an encryption operation failed a preflight check on {{ $labels.instance }}: {{ $labels.check }}"
          action: "See the details: elastickv-admin encryption history"
