# Unit tests of the rules that `dqlite cluster alert-rules` prints. test_alert_rules.py runs them.
# Series have one value a minute. A test without `exp_alerts` expects that no alert fires.
rule_files: [rules.yml]
tests:
  - name: no leader, once no node of that job knows one
    interval: 1m
    input_series:
      - series: 'dqlite_has_leader{job="db", instance="a"}'
        values: 0x10
      - series: 'dqlite_has_leader{job="db", instance="b"}'
        values: 1 1 1 1 0x6
      - series: 'dqlite_has_leader{job="other", instance="c"}'
        values: 1x10
    alert_rule_test:
      - { eval_time: 3m, alertname: DqliteNoLeader }
      - { eval_time: 4m, alertname: DqliteNoLeader }
      - eval_time: 5m
        alertname: DqliteNoLeader
        exp_alerts:
          - exp_labels: { job: db, severity: critical }
            exp_annotations:
              summary: "No node of db knows a leader."
              description: "Nothing can be written. `dqlite cluster status` tells why."

  - name: no commits, but only while there is a leader
    interval: 1m
    input_series:
      - series: 'dqlite_has_leader{job="db", instance="a"}'
        values: 1 1 1 1 1 0x5
      - series: 'dqlite_cluster_can_commit{job="db", instance="a"}'
        values: 1 1 0x8
    alert_rule_test:
      - { eval_time: 2m, alertname: DqliteCannotCommit }
      - { eval_time: 8m, alertname: DqliteCannotCommit }
      - eval_time: 4m
        alertname: DqliteCannotCommit
        exp_alerts:
          - exp_labels: { job: db, severity: critical }
            exp_annotations:
              summary: "The leader of db cannot commit."
              description: "Writes hang or fail. Check the disks of the voters."

  - name: two leaders, but not during a change
    interval: 1m
    input_series:
      - series: 'dqlite_is_leader{job="db", instance="a"}'
        values: 1x10
      - series: 'dqlite_is_leader{job="db", instance="b"}'
        values: 0 1 0 0 1x6
    alert_rule_test:
      - { eval_time: 1m, alertname: DqliteSeveralLeaders }
      - { eval_time: 5m, alertname: DqliteSeveralLeaders }
      - eval_time: 6m
        alertname: DqliteSeveralLeaders
        exp_alerts:
          - exp_labels: { job: db, severity: critical }
            exp_annotations:
              summary: "db has 2 leaders."
              description: "The nodes form different clusters. Stop those of the wrong one."

  - name: redundancy of a degraded cluster, but not of a single node
    interval: 1m
    input_series:
      - series: 'dqlite_cluster_failure_tolerance{job="db", instance="a"}'
        values: 0x10
      - series: 'dqlite_cluster_healthy{job="db", instance="a"}'
        values: 0x10
      - series: 'dqlite_cluster_failure_tolerance{job="single", instance="c"}'
        values: 0x10
      - series: 'dqlite_cluster_healthy{job="single", instance="c"}'
        values: 1x10
      - series: 'dqlite_member_online{job="db", instance="a", address="a"}'
        values: 1x10
      - series: 'dqlite_member_online{job="db", instance="a", address="b"}'
        values: 1x10
      - series: 'dqlite_member_online{job="db", instance="a", address="c"}'
        values: 0x10
      - series: 'dqlite_cluster_failure_tolerance{job="single and blocked", instance="d"}'
        values: 0x10
      - series: 'dqlite_cluster_healthy{job="single and blocked", instance="d"}'
        values: 0x10
      - series: 'dqlite_member_online{job="single and blocked", instance="d", address="d"}'
        values: 1x10
    alert_rule_test:
      - { eval_time: 4m, alertname: DqliteRedundancyLost }
      - eval_time: 6m
        alertname: DqliteRedundancyLost
        exp_alerts:
          - exp_labels: { job: db, severity: warning }
            exp_annotations:
              summary: "db does not survive the loss of a voter."
              description: "`dqlite cluster status` names the members that need repair."

  - name: redundancy of three nodes that have become a pair
    interval: 1m
    input_series:
      - series: 'dqlite_cluster_failure_tolerance{job="db", instance="a"}'
        values: 1 1 0x10
      - series: 'dqlite_cluster_healthy{job="db", instance="a"}'
        values: 1x12
    alert_rule_test:
      - { eval_time: 6m, alertname: DqliteRedundancyLost }
      - eval_time: 8m
        alertname: DqliteRedundancyLost
        exp_alerts:
          - exp_labels: { job: db, severity: warning }
            exp_annotations:
              summary: "db does not survive the loss of a voter."
              description: "`dqlite cluster status` names the members that need repair."

  - name: a member is down, and loses its vote meanwhile
    interval: 1m
    input_series:
      - series: 'dqlite_member_online{job="db", instance="a", address="h1:1", role="voter"}'
        values: 1x10
      - series: 'dqlite_member_online{job="db", instance="a", address="h3:1", role="voter"}'
        values: 1 0 0 stale
      - series: 'dqlite_member_online{job="db", instance="a", address="h3:1", role="spare"}'
        values: _x3 0x5
    alert_rule_test:
      - { eval_time: 2m, alertname: DqliteMemberDown }
      - eval_time: 3m
        alertname: DqliteMemberDown
        exp_alerts:
          - exp_labels: { job: db, address: "h3:1", severity: warning }
            exp_annotations:
              summary: "h3:1 does not answer another member."
              description: "Start it, replace it, or repair the network."

  - name: a node is not scraped, and other targets do not count
    interval: 1m
    input_series:
      - series: 'up{job="db", instance="a"}'
        values: 1 0x20
      - series: 'dqlite_node_info{job="db", instance="a", id="1"}'
        values: 1 stale
      - series: 'up{job="web", instance="w"}'
        values: 0x20
    alert_rule_test:
      - { eval_time: 2m, alertname: DqliteNodeNotScraped }
      - eval_time: 15m
        alertname: DqliteNodeNotScraped
        exp_alerts:
          - exp_labels: { job: db, instance: a, severity: warning }
            exp_annotations:
              summary: "Prometheus gets no metrics from a."
              description: "The node is down, or its admin listener refuses Prometheus."

  - name: lag that lasts
    interval: 1m
    input_series:
      - series: 'dqlite_member_lag_entries{job="db", instance="a", address="h2:1"}'
        values: 0 90 0 0 70 0 0 0 0
      - series: 'dqlite_member_lag_entries{job="db", instance="a", address="h3:1"}'
        values: 0+100x8
    alert_rule_test:
      - { eval_time: 5m, alertname: DqliteMemberLagging }
      - eval_time: 7m
        alertname: DqliteMemberLagging
        exp_alerts:
          - exp_labels: { job: db, address: "h3:1", severity: warning }
            exp_annotations:
              summary: "h3:1 lacks 700 entries."
              description: "Check its disk, and that the leader reaches it."

  - name: changes of the leader, but not those of one upgrade
    interval: 1m
    input_series:
      - series: 'dqlite_leader_changes_total{job="db", instance="a"}'
        values: 1 2 3 4x20 5+1x15
    alert_rule_test:
      - { eval_time: 12m, alertname: DqliteLeaderChangesOften }
      - eval_time: 38m
        alertname: DqliteLeaderChangesOften
        exp_alerts:
          - exp_labels: { job: db, severity: warning }
            exp_annotations:
              summary: "The leader of db changes often."
              description: "The machines or the network are too slow for `network_latency_ms`."

  - name: a disk that stalls and then is full
    interval: 1m
    input_series:
      - series: 'dqlite_disk_state{job="db", instance="a", state="ok"}'
        values: 1 1 0 0
      - series: 'dqlite_disk_state{job="db", instance="a", state="stalled"}'
        values: 0 0 1 0
      - series: 'dqlite_disk_state{job="db", instance="a", state="full"}'
        values: 0 0 0 1
    alert_rule_test:
      - { eval_time: 2m, alertname: DqliteDiskFailing }
      - eval_time: 3m
        alertname: DqliteDiskFailing
        exp_alerts:
          - exp_labels: { job: db, instance: a, severity: critical }
            exp_annotations:
              summary: "The disk of a is full, stalls or has failed."
              description: "The node stores no writes. Its log tells the reason."

  - name: damage that no peer repairs
    interval: 1m
    input_series:
      - series: 'dqlite_database_damaged{job="db", instance="a", database="app"}'
        values: 0 1 0 1x5
    alert_rule_test:
      - { eval_time: 2m, alertname: DqliteDatabaseDamaged }
      - eval_time: 5m
        alertname: DqliteDatabaseDamaged
        exp_alerts:
          - exp_labels: { job: db, instance: a, database: app, severity: critical }
            exp_annotations:
              summary: "The database app is damaged on a."
              description: "Start the other members, or drop and restore the database. Check the disk."

  - name: less free space than data
    interval: 1m
    input_series:
      - series: 'dqlite_data_dir_bytes{job="db", instance="a"}'
        values: 1000x5 3000000000x10
      - series: 'dqlite_data_dir_free_bytes{job="db", instance="a"}'
        values: 2147483648x16
    alert_rule_test:
      - { eval_time: 10m, alertname: DqliteDiskNearlyFull }
      - eval_time: 12m
        alertname: DqliteDiskNearlyFull
        exp_alerts:
          - exp_labels: { job: db, instance: a, severity: warning }
            exp_annotations:
              summary: "a has 2GiB of free disk space."
              description: "Keep at least 1 GB free, and as much as the data directory takes."

  - name: memory near the limit
    interval: 1m
    input_series:
      - series: 'process_resident_memory_bytes{job="db", instance="a"}'
        values: 80x5 90x10
      - series: 'dqlite_memory_limit_bytes{job="db", instance="a"}'
        values: 100x16
      - series: 'process_resident_memory_bytes{job="web", instance="w"}'
        values: 999x16
    alert_rule_test:
      - { eval_time: 10m, alertname: DqliteMemoryNearlyFull }
      - eval_time: 12m
        alertname: DqliteMemoryNearlyFull
        exp_alerts:
          - exp_labels: { job: db, instance: a, severity: warning }
            exp_annotations:
              summary: "a uses 90% of its memory."
              description: "At the limit, databases cannot grow. Raise it, or delete data."

  - name: a certificate that expires in 14 days and 5 minutes
    interval: 1m
    input_series:
      - series: 'dqlite_tls_certificate_expiry_timestamp_seconds{job="db", instance="a", kind="own"}'
        values: 1209900x20
      - series: 'dqlite_tls_certificate_expiry_timestamp_seconds{job="db", instance="a", kind="ca"}'
        values: 99999999x20
    alert_rule_test:
      - { eval_time: 10m, alertname: DqliteCertificateExpiring }
      - eval_time: 12m
        alertname: DqliteCertificateExpiring
        exp_alerts:
          - exp_labels: { job: db, instance: a, kind: own, severity: warning }
            exp_annotations:
              summary: "The own certificate of a expires soon."
              description: "Less than 14 days are left. The node loads new files while it runs."

  - name: a credential that expires in 14 days and 5 minutes, seen by two nodes
    interval: 1m
    input_series:
      - series: 'dqlite_credential_expiry_timestamp_seconds{job="db", instance="a", credential="CN=shop"}'
        values: 1209900x20
      - series: 'dqlite_credential_expiry_timestamp_seconds{job="db", instance="b", credential="CN=shop"}'
        values: 1209900x20
      - series: 'dqlite_credential_expiry_timestamp_seconds{job="db", instance="a", credential="CN=new"}'
        values: 99999999x20
    alert_rule_test:
      - { eval_time: 10m, alertname: DqliteCredentialExpiring }
      - eval_time: 12m
        alertname: DqliteCredentialExpiring
        exp_alerts:
          - exp_labels: { job: db, credential: CN=shop, severity: warning }
            exp_annotations:
              summary: "The credential CN=shop of db expires soon."
              description: "Less than 14 days are left. `dqlite sessions` shows who uses it."

  - name: old jobs on the leader, and on a follower that lags
    interval: 1m
    input_series:
      - series: 'dqlite_is_leader{job="db", instance="a"}'
        values: 1x20
      - series: 'dqlite_is_leader{job="db", instance="b"}'
        values: 0x20
      - series: 'dqlite_queue_oldest_due_seconds{job="db", instance="a", database="app", queue="mail"}'
        values: 0+60x20
      - series: 'dqlite_queue_oldest_due_seconds{job="db", instance="b", database="app", queue="other"}'
        values: 9999x20
    alert_rule_test:
      - { eval_time: 15m, alertname: DqliteJobsWaiting }
      - eval_time: 17m
        alertname: DqliteJobsWaiting
        exp_alerts:
          - exp_labels: { job: db, database: app, queue: mail, severity: warning }
            exp_annotations:
              summary: "Jobs of the queue mail in app wait too long."
              description: "The queue is paused, has lost its workers, or has too few. See `dqlite jobs`."

  - name: a dead letter at the start
    interval: 1m
    input_series:
      - series: 'dqlite_queue_last_dead_timestamp_seconds{job="db", instance="a", database="app", queue="mail"}'
        values: 0x20
    alert_rule_test:
      - eval_time: 2m
        alertname: DqliteJobsFailing
        exp_alerts:
          - exp_labels: { job: db, database: app, queue: mail, severity: warning }
            exp_annotations:
              summary: "A job of the queue mail in app has failed for good."
              description: "`dqlite jobs list --state dead` shows its error."
      - { eval_time: 16m, alertname: DqliteJobsFailing }

  - name: a holder of the write lock
    interval: 15s
    input_series:
      - series: 'dqlite_writers_blocked_seconds{job="db", instance="a", database="app", session="7"}'
        values: 5+15x20
    alert_rule_test:
      - { eval_time: 15s, alertname: DqliteWritersBlocked }
      - eval_time: 2m
        alertname: DqliteWritersBlocked
        exp_alerts:
          - exp_labels: { job: db, instance: a, database: app, session: "7", severity: critical }
            exp_annotations:
              summary: "Session 7 blocks the writers of app."
              description: "`dqlite sessions` shows it, and `dqlite kill` ends it."

  - name: an archive whose archiver has ended, beside a current one
    interval: 1m
    input_series:
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/dead"}'
        values: 60x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/current"}'
        values: 0+60x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="not-upgraded"}'
        values: 60x20
    alert_rule_test:
      - eval_time: 8m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, archive: /dead, severity: critical }
            exp_annotations:
              summary: "The archive of db lacks the last 5 minutes."
              description: "See the log of the archiver."

  - name: a moved archive, whose successor fails later
    interval: 1m
    input_series:
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/old"}'
        values: 0+60x2 stale
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="b", archive="/old"}'
        values: _x3 110x2 stale
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="b"}'
        values: 0x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="b", archive="/new"}'
        values: _x3 180+60x7 600x10
    alert_rule_test:
      - { eval_time: 12m, alertname: DqliteArchiveBehind }
      - eval_time: 18m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, archive: /new, severity: critical }
            exp_annotations: &behind
              summary: "The archive of db lacks the last 5 minutes."
              description: "See the log of the archiver."

  - name: a forgotten archive, one that is written afterwards, and a new one that stores nothing
    interval: 1m
    input_series:
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="a"}'
        values: 0x2 150x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="b", archive="/forgotten"}'
        values: 0 60 120x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/continued"}'
        values: 0+60x10 600x10
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/empty"}'
        values: _x15 1x5
    alert_rule_test:
      - { eval_time: 12m, alertname: DqliteArchiveBehind }
      - eval_time: 18m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, archive: /continued, severity: critical }
            exp_annotations: *behind
          - exp_labels: { job: db, archive: /empty, severity: critical }
            exp_annotations: *behind

  - name: a first archive that fails at once, one that it replaces, and one that goes on and fails
    interval: 1m
    input_series:
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="a"}'
        values: 0x2 150x20
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="a", archive="/own"}'
        values: _x3 0x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/own"}'
        values: _x3 170x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="lost", archive="/replaced"}'
        values: 0 60 120 stale
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/continued"}'
        values: 0+60x10 600x10
    alert_rule_test:
      - eval_time: 18m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, archive: /continued, severity: critical }
            exp_annotations: *behind
          - exp_labels: { job: db, archive: /own, severity: critical }
            exp_annotations: *behind

  - name: an archive that was forgotten while the clock was ahead
    interval: 1m
    input_series:
      - series: 'dqlite_archive_given_up_timestamp_seconds{job="db", instance="a"}'
        values: 1000000x20
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a", archive="/dead"}'
        values: 120x20
    alert_rule_test:
      - eval_time: 12m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, archive: /dead, severity: critical }
            exp_annotations: *behind

  - name: an archiver that fails after a minute, and a cluster without one
    interval: 1m
    input_series:
      - series: 'dqlite_archive_timestamp_seconds{job="db", instance="a"}'
        values: 0 60x2 0x20
      - series: 'dqlite_archive_timestamp_seconds{job="other", instance="b"}'
        values: 0x20
      - series: 'dqlite_archive_failing{job="db", instance="a"}'
        values: 0 0 1x20
    alert_rule_test:
      - { eval_time: 1m, alertname: DqliteArchiveFailing }
      - { eval_time: 5m, alertname: DqliteArchiveBehind }
      - eval_time: 4m
        alertname: DqliteArchiveFailing
        exp_alerts:
          - exp_labels: { job: db, severity: critical }
            exp_annotations:
              summary: "The archiver of db fails, or its leader runs none."
              description: "`dqlite cluster status` shows the error."
      - eval_time: 8m
        alertname: DqliteArchiveBehind
        exp_alerts:
          - exp_labels: { job: db, severity: critical }
            exp_annotations:
              summary: "The archive of db lacks the last 5 minutes."
              description: "See the log of the archiver."
