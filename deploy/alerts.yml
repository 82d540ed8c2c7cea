# Alerting rules for Prometheus: `lote docs troubleshooting` says how to load them. They expect a scrape job called `lote`.
groups:
  - name: lote
    rules:
      - alert: LoteFilesLost
        expr: max(lote_problems_by_kind{kind="lost_files"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Parts of stored files are on no coordinator
          description: "`lote storage status` names the files."

      - alert: LoteFilesUnreachable
        expr: max(lote_unreachable_chunks) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Parts of stored files are on no coordinator that answers
          description: "`lote status` names the silent coordinators. Start them, or repair their disks."

      - alert: LoteNoMajority
        # The second half is for coordinators that run, but cannot reach each other.
        expr: >-
          sum(up{job="lote"}) * 2 <= count(up{job="lote"})
          or max(lote_coordinators{answers="true"} - ignoring (answers) lote_coordinators{answers="false"}) <= 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No majority of the coordinators answers, so nothing can be written
          description: "Start the coordinators that are down, or repair the network between them: `lote status` names them."

      - alert: LoteLogDisksFull
        expr: >-
          sum(lote_disk_state{disk="log", state="full"}) > 0
          and sum(lote_disk_state{disk="log", state="good"}) * 2 <= count(up{job="lote"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: No majority of the coordinators has room for its log, so nothing can be written
          description: "Free up space on the coordinators' disks: `lote status` names them."

      - alert: LoteDiskFault
        expr: max(lote_problems_by_kind{kind="disk_fault"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: A disk of a worker or a coordinator has failed, hangs, is read-only or damages files
          description: "`lote status` names the machine, the folder and the remedy."

      - alert: LoteCoordinatorDiskFault
        expr: lote_disk_state{state!~"good|full"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The {{ $labels.disk }} disk of {{ $labels.instance }} is in the state {{ $labels.state }}"
          description: Repair the disk or its file server, and mount it again. Stop no other coordinator until then.

      - alert: LoteChunksDamaged
        expr: lote_damaged_chunks > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has found {{ $value }} damaged chunks within a day"
          description: Run `lote storage verify`, and check the disk of the folder `coordinator/chunks`.

      - alert: LoteCoordinatorBehind
        expr: max(lote_problems_by_kind{kind="behind"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A coordinator does not catch up with the others
          description: "`lote status` names it. Check its network and its disk, and stop no other coordinator until then."

      - alert: LoteProblem
        expr: max by (kind) (lote_problems_by_kind{kind!~"lost_files|disk_fault|behind"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has a problem: {{ $labels.kind }}"
          description: "`lote status` explains it."

      - alert: LoteCoordinatorDown
        expr: up{job="lote"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The coordinator {{ $labels.instance }} does not answer"

      - alert: LoteDiskNearlyFull
        expr: lote_disk_free_bytes < 5e9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B free on the disk of its log"

      - alert: LoteStorageNearlyFull
        expr: lote_storage_spare_bytes < 4e9 and on (instance) lote_disk_state{disk="storage", state=~"good|full"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} accepts only {{ $value | humanize1024 }}B more of stored files"
          description: Delete files, or enlarge the disk of the folder `coordinator/chunks`.

      - alert: LoteServerErrors
        expr: sum by (operation) (rate(lote_batch_requests_total{status=~"5.."}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.operation }} fails with a server error more than once in ten seconds"

      - alert: LoteBackupOld
        expr: min(lote_backup_age_seconds) > 2 * 86400 or absent(lote_backup_age_seconds)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The cluster has no backup from the last two days

      - alert: LoteGpuLost
        expr: max by (name) (lote_host_gpus{state="lost"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The driver of {{ $labels.name }} has lost a GPU"

      - alert: LoteResultsUndelivered
        expr: max(lote_jobs_with_undelivered_results) > 0
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: Results have not reached their folders for six hours
          description: "`lote job list` marks the jobs."
