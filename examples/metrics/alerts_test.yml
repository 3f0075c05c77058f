rule_files:
  - ../../docs/prometheus-alerts.yml
evaluation_interval: 15s
tests:
  - interval: 1m
    input_series:
      - series: 'redislock_count{op="lost",job="orders",instance="a"}'
        values: '0x10 1+0x20'
      - series: 'redislock_count{op="lost",job="orders",instance="b"}'
        values: '3x30'
      - series: 'redislock_count{op="obtain_success",job="orders",instance="a"}'
        values: '0+95x30'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="a"}'
        values: '0+5x30'
      - series: 'redislock_count{op="obtain_failed",job="orders",instance="b"}'
        values: '0+100x30'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="b"}'
        values: '0x30'
      - series: 'redislock_wait_seconds_bucket{result="success",le="10",job="orders",instance="a"}'
        values: '0+90x30'
      - series: 'redislock_wait_seconds_bucket{result="success",le="30",job="orders",instance="a"}'
        values: '0+100x30'
      - series: 'redislock_wait_seconds_bucket{result="success",le="+Inf",job="orders",instance="a"}'
        values: '0+100x30'
      # Callers that have given up count, even if others succeed. A candidate waits for as long as the leader lives.
      - series: 'redislock_wait_seconds_bucket{kind="exclusive",result="cancel",le="10",job="stuck",instance="a"}'
        values: '0x30'
      - series: 'redislock_wait_seconds_bucket{kind="exclusive",result="cancel",le="30",job="stuck",instance="a"}'
        values: '0+20x30'
      - series: 'redislock_wait_seconds_bucket{kind="exclusive",result="cancel",le="+Inf",job="stuck",instance="a"}'
        values: '0+20x30'
      - series: 'redislock_wait_seconds_bucket{kind="election",result="success",le="10",job="leaders",instance="a"}'
        values: '0x30'
      - series: 'redislock_wait_seconds_bucket{kind="election",result="success",le="+Inf",job="leaders",instance="a"}'
        values: '0+1x30'
      - series: 'redislock_wait_seconds_bucket{kind="exclusive",result="success",le="10",job="busy",instance="a"}'
        values: '0+1000x30'
      - series: 'redislock_wait_seconds_bucket{kind="exclusive",result="success",le="+Inf",job="busy",instance="a"}'
        values: '0+1001x30'
    alert_rule_test:
      - eval_time: 9m
        alertname: RedislockLockLost
      - eval_time: 13m
        alertname: RedislockLockLost
        exp_alerts:
          - exp_labels: {severity: warning, op: lost, job: orders, instance: a}
            exp_annotations:
              summary: 'a: locks lost in 5 minutes: 1'
              description:
                'Locks were gone, or could not be refreshed in time, while their holders were still
                working: somebody else may have worked at the same time. Look for an outage of Redis
                longer than half of the TTL, deleted or evicted keys, a failover, or a paused
                process. The Logger of the locks has the last error.'
      - eval_time: 20m
        alertname: RedislockLockLost
      - eval_time: 15m
        alertname: RedislockErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, instance: a}
            exp_annotations:
              summary: 'a: 5% of lock operations fail with an error'
              description:
                'Redis does not answer or refuses commands, or calls have wrong arguments. Locks
                that somebody else holds are not counted here.'
      - eval_time: 20m
        alertname: RedislockLongWait
        exp_alerts:
          - exp_labels: {severity: warning, job: orders}
            exp_annotations:
              summary: 'orders: 1 % of callers wait longer than 28s for a lock'
              description: &long
                'Locks are held for too long, or too many callers want them. Those who gave up are
                counted, too. Check how long locks are held, and whether the work can be split over
                more of them.'
          - exp_labels: {severity: warning, job: stuck}
            exp_annotations:
              summary: 'stuck: 1 % of callers wait longer than 29.8s for a lock'
              description: *long

  # An outage begins after five minutes. For a it lasts five more, for b only 45 seconds. c is
  # scraped once a minute, and at d each try hangs for half a minute.
  - interval: 15s
    input_series:
      - series: 'redislock_count{op="outage",job="orders",instance="a"}'
        values: '0x20 15+15x19 300x40'
      - series: 'redislock_count{op="outage",job="orders",instance="b"}'
        values: '0x20 15 30 45x60'
      - series: 'redislock_count{op="outage",job="orders",instance="c"}'
        values: '0x20 _x3 60 _x3 120 _x3 180 _x3 240 _x3 300x40'
      - series: 'redislock_count{op="outage",job="orders",instance="d"}'
        values: '0x21 1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9 10x40'
    alert_rule_test:
      - eval_time: 7m
        alertname: RedislockOutage
      - eval_time: 8m
        alertname: RedislockOutage
        exp_alerts:
          - exp_labels: {severity: warning, op: outage, job: orders, instance: a}
            exp_annotations:
              summary: 'a: Redis keeps failing'
              description: &outage
                'Redis is away, hangs or refuses to serve. Calls wait, and elections have no leader.
                The Logger of the locks has the error. This may also fire during a long resharding
                of a Cluster, while calls wait for a slot that moves.'
          - exp_labels: {severity: warning, op: outage, job: orders, instance: c}
            exp_annotations:
              summary: 'c: Redis keeps failing'
              description: *outage
          - exp_labels: {severity: warning, op: outage, job: orders, instance: d}
            exp_annotations:
              summary: 'd: Redis keeps failing'
              description: *outage
      - eval_time: 11m
        alertname: RedislockOutage

  # After 20 minutes, a call fails on each instance. Only the nightly job makes no other calls.
  - interval: 1m
    input_series:
      - series: 'redislock_count{op="obtain_error",job="reports",instance="nightly"}'
        values: '0x19 1x30'
      - series: 'redislock_count{op="obtain_success",job="reports",instance="nightly"}'
        values: '7x50'
      - series: 'redislock_count{op="obtain_error",job="reports",instance="busy"}'
        values: '0x19 1x30'
      - series: 'redislock_count{op="obtain_success",job="reports",instance="busy"}'
        values: '0+1x50'
      - series: 'redislock_count{op="obtain_error",job="reports",instance="skips"}'
        values: '0x19 1x30'
      - series: 'redislock_count{op="obtain_failed",job="reports",instance="skips"}'
        values: '0+1x50'
    alert_rule_test:
      - eval_time: 24m
        alertname: RedislockOnlyErrors
      - eval_time: 25m
        alertname: RedislockOnlyErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: reports, instance: nightly}
            exp_annotations:
              summary: 'nightly: calls for locks end with errors, and none succeeds'
              description:
                'A job has probably not run, because Redis has failed or a call has wrong arguments.
                This stays silent if the process keeps obtaining other locks or finding them taken,
                and if the error comes before the first scrape of the process or after its last.'
      - eval_time: 36m
        alertname: RedislockOnlyErrors

  # Callers wait in each job. That is in order if their queue moves, or if they are candidates.
  - interval: 1m
    input_series:
      - series: 'redislock_waiting{kind="exclusive",job="stuck",instance="a"}'
        values: '10x30'
      - series: 'redislock_count{op="obtain_success",job="stuck",instance="a"}'
        values: '7x30'
      - series: 'redislock_waiting{kind="exclusive",job="moves",instance="a"}'
        values: '10x30'
      - series: 'redislock_count{op="obtain_success",job="moves",instance="b"}'
        values: '0+1x30'
      - series: 'redislock_waiting{kind="election",job="candidates",instance="a"}'
        values: '1x30'
      - series: 'redislock_waiting{kind="exclusive",job="idle",instance="a"}'
        values: '0x30'
    alert_rule_test:
      - eval_time: 14m
        alertname: RedislockStandstill
      - eval_time: 15m
        alertname: RedislockStandstill
        exp_alerts:
          - exp_labels: {severity: warning, job: stuck}
            exp_annotations:
              summary: 'stuck: callers wait, and none gets a lock'
              description: &standstill
                'A holder may hang while its watchdog keeps the lock. Find it with redislock
                inspect, and limit the work with HoldAtMost. A standby that waits for good should
                use an Election. This stays silent if the job obtains any other lock, or if at times
                no caller waits.'

  # In the job led, one instance leads while the other waits. In brief, each term ends before its
  # first refresh. The job plain has no election.
  - interval: 1m
    input_series:
      - series: 'redislock_waiting{kind="election",job="leaderless",instance="a"}'
        values: '1x10'
      - series: 'redislock_count{op="refresh_success",job="leaderless",instance="a"}'
        values: '7x10'
      - series: 'redislock_waiting{kind="election",job="led",instance="a"}'
        values: '1x10'
      - series: 'redislock_count{op="refresh_success",job="led",instance="b"}'
        values: '0+12x10'
      - series: 'redislock_waiting{kind="election",job="brief",instance="a"}'
        values: '1x10'
      - series: 'redislock_hold_seconds_count{kind="election",result="success",job="brief",instance="b"}'
        values: '0+12x10'
      - series: 'redislock_waiting{kind="exclusive",job="plain",instance="a"}'
        values: '1x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: RedislockNoLeader
      - eval_time: 5m
        alertname: RedislockNoLeader
        exp_alerts:
          - exp_labels: {severity: warning, job: leaderless}
            exp_annotations:
              summary: 'leaderless: candidates wait, and none leads'
              description: &leaderless
                'Redis fails, or a process outside of this job has the key of the election. Look at
                it with redislock inspect. This stays silent if the job refreshes any other lock, if
                the leader hangs while its watchdog keeps the lock, or if no candidate is left.'

  # An outage begins after five minutes, and lasts as long as the name of the instance says. At rare,
  # one job works every minute, and another one fails every third minute.
  - interval: 15s
    input_series:
      - series: 'redislock_count{op="obtain_success",job="orders",instance="20s"}'
        values: '0+150x20 3000 3100+150x60'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="20s"}'
        values: '0x20 150 200x60'
      - series: 'redislock_count{op="obtain_success",job="orders",instance="45s"}'
        values: '0+150x20 3000 3000 3000+150x60'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="45s"}'
        values: '0x20 150 300 450x60'
      - series: 'redislock_count{op="obtain_success",job="orders",instance="9m"}'
        values: '0+150x20 3000x35'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="9m"}'
        values: '0x20 150+150x35'
      - series: 'redislock_count{op="obtain_success",job="orders",instance="rare"}'
        values: '0+0.25x60'
      - series: 'redislock_count{op="obtain_error",job="orders",instance="rare"}'
        values: '0x20 1x11 2x11 3x11 4x11'
    promql_expr_test:
      - expr: max_over_time(ALERTS{alertname="RedislockErrors",alertstate="firing"}[1h])
        eval_time: 14m
        exp_samples:
          - labels: '{alertname="RedislockErrors",alertstate="firing",severity="warning",job="orders",instance="9m"}'
            value: 1
          - labels: '{alertname="RedislockErrors",alertstate="firing",severity="warning",job="orders",instance="rare"}'
            value: 1

  # Healthy copies of a job in other namespaces hide nothing, and fire nothing.
  - interval: 1m
    input_series:
      - series: 'redislock_waiting{kind="exclusive",job="orders",namespace="production"}'
        values: '1x20'
      - series: 'redislock_waiting{kind="election",job="orders",namespace="production"}'
        values: '1x20'
      - series: 'redislock_wait_seconds_bucket{le="10",job="orders",namespace="production"}'
        values: '0x20'
      - series: 'redislock_wait_seconds_bucket{le="30",job="orders",namespace="production"}'
        values: '0+1x20'
      - series: 'redislock_wait_seconds_bucket{le="+Inf",job="orders",namespace="production"}'
        values: '0+1x20'
      - series: 'redislock_waiting{kind="exclusive",job="orders",namespace="staging"}'
        values: '1x20'
      - series: 'redislock_waiting{kind="election",job="orders",namespace="staging"}'
        values: '1x20'
      - series: 'redislock_count{op="obtain_success",job="orders",namespace="staging"}'
        values: '0+1000x20'
      - series: 'redislock_count{op="refresh_success",job="orders",namespace="staging"}'
        values: '0+12x20'
      - series: 'redislock_wait_seconds_bucket{le="10",job="orders",namespace="staging"}'
        values: '0+1000x20'
      - series: 'redislock_wait_seconds_bucket{le="30",job="orders",namespace="staging"}'
        values: '0+1000x20'
      - series: 'redislock_wait_seconds_bucket{le="+Inf",job="orders",namespace="staging"}'
        values: '0+1000x20'
      - series: 'redislock_waiting{kind="election",job="orders",namespace="brief"}'
        values: '1x20'
      - series: 'redislock_hold_seconds_count{kind="election",job="orders",namespace="brief"}'
        values: '0+12x20'
    alert_rule_test:
      - eval_time: 20m
        alertname: RedislockStandstill
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, namespace: production}
            exp_annotations:
              summary: 'orders in production: callers wait, and none gets a lock'
              description: *standstill
      - eval_time: 20m
        alertname: RedislockNoLeader
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, namespace: production}
            exp_annotations:
              summary: 'orders in production: candidates wait, and none leads'
              description: *leaderless
      - eval_time: 20m
        alertname: RedislockLongWait
        exp_alerts:
          - exp_labels: {severity: warning, job: orders, namespace: production}
            exp_annotations:
              summary: 'orders in production: 1 % of callers wait longer than 29.8s for a lock'
              description: *long
