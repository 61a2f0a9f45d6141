# Alert rules for Prometheus. They take each job for one cluster, whose nodes are all scraped.
groups:
  - name: dqlite
    rules:
      - alert: DqliteNoLeader
        expr: max by (job) (dqlite_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No node of {{ $labels.job }} knows a leader.
          description: Nothing can be written. `dqlite cluster status` tells why.

      - alert: DqliteCannotCommit
        expr: |
          max by (job) (dqlite_cluster_can_commit) == 0
          and max by (job) (dqlite_has_leader) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The leader of {{ $labels.job }} cannot commit.
          description: Writes hang or fail. Check the disks of the voters.

      - alert: DqliteSeveralLeaders
        expr: sum by (job) (dqlite_is_leader) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has {{ $value }} leaders."
          description: The nodes form different clusters. Stop those of the wrong one.

      # A single node and a pair have no redundancy to lose, unless they had some lately.
      - alert: DqliteRedundancyLost
        expr: |
          max by (job) (dqlite_cluster_failure_tolerance) == 0
          and (
            max by (job) (dqlite_cluster_healthy) == 0
            and count by (job) (count by (job, address) (dqlite_member_online)) >= 3
            or max by (job) (max_over_time(dqlite_cluster_failure_tolerance[1d])) > 0
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} does not survive the loss of a voter."
          description: "`dqlite cluster status` names the members that need repair."

      - alert: DqliteMemberDown
        expr: min by (job, address) (dqlite_member_online) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.address }} does not answer another member."
          description: Start it, replace it, or repair the network.

      # If all nodes are down, this is the only alert.
      - alert: DqliteNodeNotScraped
        expr: up == 0 and on (job, instance) last_over_time(dqlite_node_info[1d])
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: Prometheus gets no metrics from {{ $labels.instance }}.
          description: The node is down, or its admin listener refuses Prometheus.

      # Entries that were committed in the last two seconds do not count as lag.
      - alert: DqliteMemberLagging
        expr: max by (job, address) (dqlite_member_lag_entries) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.address }} lacks {{ $value }} entries."
          description: Check its disk, and that the leader reaches it.

      - alert: DqliteLeaderChangesOften
        expr: max by (job) (increase(dqlite_leader_changes_total[10m])) > 3
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.job }} changes often.
          description: The machines or the network are too slow for `network_latency_ms`.

      - alert: DqliteDiskFailing
        expr: max without (state) (dqlite_disk_state{state!="ok"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} is full, stalls or has failed.
          description: The node stores no writes. Its log tells the reason.

      - alert: DqliteDatabaseDamaged
        expr: dqlite_database_damaged == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The database {{ $labels.database }} is damaged on {{ $labels.instance }}.
          description: Start the other members, or drop and restore the database. Check the disk.

      # A new snapshot is written before an old one is deleted.
      - alert: DqliteDiskNearlyFull
        expr: dqlite_data_dir_free_bytes < clamp_min(dqlite_data_dir_bytes, 1e9)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space."
          description: Keep at least 1 GB free, and as much as the data directory takes.

      - alert: DqliteMemoryNearlyFull
        expr: process_resident_memory_bytes / dqlite_memory_limit_bytes > 0.85
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory."
          description: At the limit, databases cannot grow. Raise it, or delete data.

      - alert: DqliteWritersBlocked
        expr: dqlite_writers_blocked_seconds > 30
        labels:
          severity: critical
        annotations:
          summary: Session {{ $labels.session }} blocks the writers of {{ $labels.database }}.
          description: "`dqlite sessions` shows it, and `dqlite kill` ends it."

      - alert: DqliteArchiveFailing
        expr: max by (job) (dqlite_archive_failing) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The archiver of {{ $labels.job }} fails, or its leader runs none.
          description: "`dqlite cluster status` shows the error."

      # Earlier releases name no archive. Their time counts only while no archive has a name.
      - record: dqlite:archive_complete:timestamp_seconds
        expr: |
          max by (job, archive)
          (max_over_time(dqlite_archive_timestamp_seconds{archive!=""}[1d])) > 0
          or on (job) max by (job) (max_over_time(dqlite_archive_timestamp_seconds[1d])) > 0

      # A time in the future comes from a wrong clock, and would silence the alert until then.
      - record: dqlite:archive_given_up:timestamp_seconds
        expr: |
          max by (job, archive)
          (max_over_time(dqlite_archive_given_up_timestamp_seconds[1d])) > 0 <= time()

      # An archive that was moved or forgotten counts again once somebody writes it. The clocks of
      # two leaders may differ by 60 s. An archive with the time 1 has stored nothing, so it may be
      # newer than the time for all archives. That time never holds for the nodes' own archive.
      - alert: DqliteArchiveBehind
        expr: |
          time() - dqlite:archive_complete:timestamp_seconds > 300
          unless dqlite:archive_complete:timestamp_seconds
            <= dqlite:archive_given_up:timestamp_seconds + 60
          unless (
            (dqlite:archive_complete:timestamp_seconds > 1)
              <= on (job) group_left () dqlite:archive_given_up:timestamp_seconds{archive=""} + 60
            unless on (job, archive) dqlite_archive_given_up_timestamp_seconds{archive!=""} == 0
          )
        labels:
          severity: critical
        annotations:
          summary: The archive of {{ $labels.job }} lacks the last 5 minutes.
          description: See the log of the archiver.

      - alert: DqliteJobsWaiting
        expr: |
          max by (job, database, queue)
          (dqlite_queue_oldest_due_seconds and on (job, instance) dqlite_is_leader == 1) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Jobs of the queue {{ $labels.queue }} in {{ $labels.database }} wait too long.
          description: The queue is paused, has lost its workers, or has too few. See `dqlite jobs`.

      - alert: DqliteJobsFailing
        expr: |
          time() - max by (job, database, queue) (dqlite_queue_last_dead_timestamp_seconds) < 900
        labels:
          severity: warning
        annotations:
          summary: A job of the queue {{ $labels.queue }} in {{ $labels.database }} has failed for good.
          description: "`dqlite jobs list --state dead` shows its error."

      - alert: DqliteCertificateExpiring
        expr: dqlite_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The {{ $labels.kind }} certificate of {{ $labels.instance }} expires soon.
          description: Less than 14 days are left. The node loads new files while it runs.

      - alert: DqliteCredentialExpiring
        expr: |
          min by (job, credential) (dqlite_credential_expiry_timestamp_seconds) - time()
          < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The credential {{ $labels.credential }} of {{ $labels.job }} expires soon.
          description: Less than 14 days are left. `dqlite sessions` shows who uses it.
