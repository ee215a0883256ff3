# Alerts for Prometheus. List this file in rule_files, or let the chart create a PrometheusRule for the Prometheus operator. The thresholds
# are starting points for clusters of any size: change them in a copy. k8s/deploy/alerts.test.yaml tests each alert.
groups:
  - name: gristmill-masters
    rules:
      - alert: GristmillAbsent
        expr: absent(gristmill_raft_term)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics from any Gristmill master
          description: Either all masters are down, or Prometheus cannot reach them. Until this is fixed, no other alert can fire.
          action: >-
            Run `gristmill cluster status`. If it answers, check Prometheus' targets, the masters' flag --metrics and networkPolicy.monitoring.
            Otherwise start the masters.
      - alert: GristmillNoLeader
        expr: >-
          max by (namespace, job) (gristmill_raft_is_leader) == 0
          unless max by (namespace, job) (changes(gristmill_raft_committed_index[2m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader"
          description: >-
            Jobs cannot be submitted, and running jobs make no progress. No data is lost. If the cluster is idle, Prometheus may just be unable
            to reach the leader.
          action: >-
            A majority of masters must run and reach each other. Find those that do not; their logs say what they wait for. Electing a leader
            then takes seconds.
      - alert: GristmillMasterDown
        expr: count by (namespace, job) (gristmill_raft_term) < max by (namespace, job) (gristmill_raft_voters)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Only {{ $value }} masters of {{ $labels.job }} answer, fewer than have a vote
          description: The cluster works, but stops if it loses its majority.
          action: >-
            Start the missing master. If its data folder is lost, let it join with an empty one. If it will not return, remove it with
            `gristmill raft remove`.
      - alert: GristmillMasterLags
        expr: >-
          gristmill_raft_applied_index
          < on (namespace, job) group_left () max by (namespace, job) (gristmill_raft_committed_index offset 2m)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Master {{ $labels.instance }} is more than 2 minutes behind the replicated log
          description: It answers requests late, and could not take over as leader at once.
          action: Check its disk, processor and network. gristmill_raft_fsync_duration_seconds shows the disk's latency.
      - alert: GristmillElections
        expr: max by (namespace, job) (changes(gristmill_raft_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had {{ $value }} elections in 15 minutes"
          description: Leaders are lost repeatedly. Each election delays jobs for a moment, and workers may expire.
          action: Look for a slow disk, packet loss, and masters that lack CPU time or restart repeatedly.
      - alert: GristmillLogSlow
        expr: >-
          histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(gristmill_raft_fsync_duration_seconds_bucket[5m])))
          > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Master {{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync its log to disk (p99)
          description: Every change waits for the disks of a majority of masters. Above half a second, leaders start to be lost.
          action: Give masters a separate disk with low latency, or find out what else writes to this one.
      - alert: GristmillApiErrors
        expr: >-
          sum by (namespace, job) (rate(gristmill_api_calls_total{code=~"Internal|Unavailable|Unknown|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (namespace, job) (rate(gristmill_api_calls_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of API calls to {{ $labels.job }} fail with server errors"
          description: Clients retry calls where that is safe, and report the other errors to their users.
          action: gristmill_api_calls_total shows the calls and codes. Unavailable means that there is no leader. For other codes see the masters' logs.
      - alert: GristmillCertificateEnds
        expr: gristmill_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: After that, connections to and from this node fail. A new certificate is used without a restart.
          action: >-
            Issue one with `gristmill certs issue` (docs/guides/tls.md). On Kubernetes see k8s/operations.md, "Renew certificates".
  - name: gristmill-jobs
    rules:
      - alert: GristmillJobsFail
        expr: >-
          sum by (namespace, job) (increase(gristmill_jobs_ended_total{state="failed"}[30m])) > 2
          and sum by (namespace, job) (increase(gristmill_jobs_ended_total{state="failed"}[30m]))
          / sum by (namespace, job) (increase(gristmill_jobs_ended_total[30m])) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Most jobs of {{ $labels.job }} fail
          description: More than half of the jobs that ended in the last 30 minutes failed. The cause may be one user's mistake or a broken store.
          action: >-
            `gristmill jobs` lists them with their state, and `gristmill job show` prints the error. The label `reason` of gristmill_jobs_ended_total
            shows whether they have the same cause.
      - alert: GristmillTasksWait
        expr: >-
          sum by (namespace, job) (gristmill_tasks_waiting) > 0
          and sum by (namespace, job) (gristmill_tasks_running) < sum by (namespace, job) (gristmill_slots)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Tasks of {{ $labels.job }} wait although workers have free slots
          description: The free workers lack what these jobs need (their app's build, or a capability), are draining, or are set aside.
          action: >-
            `gristmill job show` prints why a job waits, `gristmill workers` which workers are set aside, and `gristmill worker pool ls` why a pool
            starts no others.
      - alert: GristmillNoWorkers
        expr: sum by (namespace, job) (gristmill_tasks_waiting) > 0 and sum by (namespace, job) (gristmill_slots) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Tasks wait and {{ $labels.job }} has no workers
          description: No job makes progress until a worker registers.
          action: Start workers. On Kubernetes, `gristmill worker pool ls` prints why pods do not start.
  - name: gristmill-workers
    rules:
      - alert: GristmillWorkersLost
        expr: sum by (namespace, job) (increase(gristmill_workers_left_total{how="lost"}[30m])) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} lost {{ $value | humanize }} workers in 30 minutes"
          description: They stopped answering without a drain. Their work for running jobs is repeated.
          action: Look for failed machines, containers that ran out of memory (OOMKilled) and packet loss. The masters' logs name the workers.
      - alert: GristmillAttemptsFail
        expr: sum by (namespace, job) (increase(gristmill_attempt_failures_total{cause="worker"}[15m])) > 20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tasks of {{ $labels.job }} fail because of their workers
          description: The workers' disks, or their connections to the store or to each other, fail. Tasks are retried on other workers, which delays jobs.
          action: The masters' logs name the workers of failed attempts. `gristmill job logs` prints the errors.
      - alert: GristmillDiskFull
        expr: gristmill_disk_available_bytes / gristmill_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          description: A master with a full disk exits and cannot start again. On a worker with full scratch, tasks fail.
          action: Enlarge the disk, or find out what else fills it. On a worker, lower --input-cache or --slots.
      - alert: GristmillStoreErrors
        expr: >-
          sum by (namespace, job) (rate(gristmill_store_errors_total[5m]))
          / sum by (namespace, job) (rate(gristmill_store_call_duration_seconds_count[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls from {{ $labels.job }} to the store fail"
          description: Calls are retried, which slows jobs down. If the errors persist, jobs fail.
          action: >-
            See the kind in gristmill_store_errors_total. denied: credentials or rights. retryable: the network or a rate limit of the store.
            corrupt: data differs from what was written.
