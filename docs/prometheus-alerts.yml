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
            longer than the TTL, deleted or evicted keys, a failover, or a paused process. The
            Logger of the locks has the last error.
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
            Logger of the locks has the error.
      - alert: RedislockErrors
        expr: |
          sum by (job, instance) (rate(redislock_count{op=~".*_error"}[5m]))
            / sum by (job, instance) (rate(redislock_count{op=~"(obtain|release|refresh)_.*"}[5m]))
            > 0.01
        for: 5m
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
          histogram_quantile(0.99, sum by (job, le) (rate(redislock_wait_seconds_bucket{kind!="election",result!="failed"}[5m]))) > 10
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.job }}: 1 % of callers wait longer than {{ $value | humanizeDuration }} for a lock'
          description: >-
            Locks are held for too long, or too many callers want them. Those who gave up are counted, too.
            Check how long locks are held, and whether the work can be split over more of them.
