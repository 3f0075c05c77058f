# Alerts for the metrics of rlprome.
groups:
  - name: redislock
    rules:
      - alert: RedislockLockLost
        expr: increase(redislock_count{op="lost"}[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: locks lost in 5 minutes: {{ $value | printf "%.0f" }}'
          description: >-
            Locks were gone, or could not be refreshed in time, while their holders were still
            working: somebody else may have worked at the same time. Look for an outage of Redis
            longer than half of the TTL, deleted or evicted keys, a failover, or a paused process.
            The Logger of the locks has the last error.
      # Unlike increase over a minute, this works with a scrape interval of a minute, too.
      - alert: RedislockOutage
        expr: redislock_count{op="outage"} > redislock_count{op="outage"} offset 1m
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: Redis keeps failing'
          description: >-
            Redis is away, hangs or refuses to serve. Calls wait, and elections have no leader. The
            Logger of the locks has the error. This may also fire during a long resharding of a
            Cluster, while calls wait for a slot that moves.
      - alert: RedislockErrors
        expr: |
          sum by (job, instance) (rate(redislock_count{op=~".*_error"}[5m]))
            / sum by (job, instance) (rate(redislock_count{op=~"(obtain|release|refresh)_.*"}[5m]))
            > 0.01
        for: 7m # longer than the window, or a short outage would fire it after it has ended
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: {{ $value | humanizePercentage }} of lock operations fail with an error'
          description: >-
            Redis does not answer or refuses commands, or calls have wrong arguments. Locks that
            somebody else holds are not counted here.
      # Where Prometheus scrapes native histograms, this needs always_scrape_classic_histograms as well.
      - alert: RedislockLongWait
        expr: |
          histogram_quantile(0.99, sum by (job, namespace, le) (rate(redislock_wait_seconds_bucket{kind!="election",result!="failed"}[5m]))) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}{{ with $labels.namespace }} in {{ . }}{{ end }}: 1 % of callers wait longer than {{ $value | humanizeDuration }} for a lock'
          description: >-
            Locks are held for too long, or too many callers want them. Those who gave up are counted, too.
            Check how long locks are held, and whether the work can be split over more of them.
      # An hourly or nightly job fails too rarely for RedislockErrors.
      - alert: RedislockOnlyErrors
        expr: |
          sum by (job, instance) (increase(redislock_count{op="obtain_error"}[15m])) > 0
            unless sum by (job, instance) (increase(redislock_count{op=~"obtain_(success|failed)"}[15m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}: calls for locks end with errors, and none succeeds'
          description: >-
            A job has probably not run, because Redis has failed or a call has wrong arguments. This
            stays silent if the process keeps obtaining other locks or finding them taken, and if the
            error comes before the first scrape of the process or after its last.
      # This and the next one need the observer of rlprome.
      - alert: RedislockStandstill
        expr: |
          sum by (job, namespace) (redislock_waiting{kind!="election"}) > 0
            unless sum by (job, namespace) (increase(redislock_count{op="obtain_success"}[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}{{ with $labels.namespace }} in {{ . }}{{ end }}: callers wait, and none gets a lock'
          description: >-
            A holder may hang while its watchdog keeps the lock. Find it with redislock inspect, and
            limit the work with HoldAtMost. A standby that waits for good should use an Election. This
            stays silent if the job obtains any other lock, or if at times no caller waits.
      # A leader refreshes its lock or, if its terms are short, ends one from time to time.
      - alert: RedislockNoLeader
        expr: |
          sum by (job, namespace) (redislock_waiting{kind="election"}) > 0
            unless sum by (job, namespace) (increase(redislock_count{op="refresh_success"}[5m])) > 0
            unless sum by (job, namespace) (increase(redislock_hold_seconds_count{kind="election"}[5m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}{{ with $labels.namespace }} in {{ . }}{{ end }}: candidates wait, and none leads'
          description: >-
            Redis fails, or a process outside of this job has the key of the election. Look at it
            with redislock inspect. This stays silent if the job refreshes any other lock, if the
            leader hangs while its watchdog keeps the lock, or if no candidate is left.
