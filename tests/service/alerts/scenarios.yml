# Run these scenarios with `promtool test rules`. Each one lists all alerts that fire.
rule_files: [../../../docs/operating/alerts.yml]
tests:
  - name: a healthy service with some declined and busy calls
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="committed"}
        values: '0+100x60'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="rolled back"}
        values: '0+30x60'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="busy"}
        values: '0+1x60'
      - series: zklock_ready
        values: '1x60'
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="live", function="report", template="/jobs/report"}
        values: '1+60x60'
      - series: zklock:job_max_age_seconds{job="shop", namespace="live", template="/jobs/report"}
        values: '900x60'
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 41m
        exp_samples: []

  - name: the store is unreachable
    interval: 1m
    input_series:
      - series: zklock_ready
        values: '1x30 0x30'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockStoreUnreachable"}', value: 1 }]

  - name: 80 % of the calls are refused
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="committed"}
        values: '0+100x60'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="overloaded"}
        values: '_x33 0+400x30'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockCallsAreFailing"}', value: 1 }]

  - name: a function that is called every 15 minutes always fails
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="database"}
        values: '1x14 2x14 3x14 4x14'
    promql_expr_test:
      - expr: *firing
        eval_time: 58m
        exp_samples: [{ labels: '{alertname="ZklockFewCallsSucceed"}', value: 1 }]

  - name: a first overrun
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="committed"}
        values: '0+100x60'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="overrun"}
        values: '_x38 1x20'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockCallsAreInterrupted"}', value: 1 }]

  - name: a first foreign fence
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="committed"}
        values: '0+100x60'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="foreign fence"}
        values: '_x38 1x20'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockSetupIsWrong"}', value: 1 }]

  - name: old failures and one failed scrape
    interval: 1m
    input_series:
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="overrun"}
        values: '1x30 stale 1x30'
      - series: zklock_calls_total{job="shop", function="pay", template="/orders/{id}", outcome="refused"}
        values: '1x30 stale 1x30'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: []

  - name: payments wait for long
    interval: 1m
    input_series:
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="pay", le="2.5"}
        values: '0x60'
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="pay", le="10"}
        values: '0+9x60'
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="pay", le="+Inf"}
        values: '0+9x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockWaitsAreLong"}', value: 1 }]

  - name: the standbys of a job wait for long
    interval: 1m
    input_series:
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="report", le="2.5"}
        values: '0x60'
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="report", le="10"}
        values: '0+9x60'
      - series: zklock_wait_seconds_bucket{job="shop", namespace="live", function="report", le="+Inf"}
        values: '0+9x60'
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="live", function="report", template="/jobs/report"}
        values: '1+60x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: []

  - name: a job has stopped except in staging
    interval: 1m
    input_series:
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="staging", function="report", template="/jobs/report"}
        values: '1+60x60'
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="live", function="report", template="/jobs/report"}
        values: '60x60'
      - series: zklock:job_max_age_seconds{job="shop", namespace="live", template="/jobs/report"}
        values: '900x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockJobIsNotSucceeding"}', value: 1 }]

  - name: a job has succeeded only in staging
    interval: 1m
    input_series:
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="staging", function="report", template="/jobs/report"}
        values: '1+60x60'
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="live", function="report", template="/jobs/report"}
        values: '0x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockJobHasNeverSucceeded"}', value: 1 }]

  - name: a job is called only in staging
    interval: 1m
    input_series:
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="staging", function="report", template="/jobs/report"}
        values: '1+60x60'
      - series: zklock:job_max_age_seconds{job="shop", namespace="live", template="/jobs/report"}
        values: '900x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockJobHasNeverSucceeded"}', value: 1 }]

  - name: a service restarts between two runs of a daily job
    interval: 1m
    input_series:
      - series: zklock_job_last_success_timestamp_seconds{job="shop", namespace="live", function="report", template="/jobs/report"}
        values: '60x2 stale _x2 0x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: []

  - name: one of two jobs without a template fails
    interval: 1m
    input_series:
      - series: zklock_job_last_success_timestamp_seconds{function="a"}
        values: '1+60x60'
      - series: zklock_job_last_success_timestamp_seconds{function="b"}
        values: '0x60'
    promql_expr_test:
      - expr: *firing
        eval_time: 41m
        exp_samples: [{ labels: '{alertname="ZklockJobHasNeverSucceeded"}', value: 1 }]
