# Each limit is longer than the gap between two runs plus the time that all attempts may take.
groups:
  - name: zklock-cron-limits
    rules:
      - record: zklock:job_max_age_seconds
        expr: 15 * 60
        labels: { job: node, template: /jobs/report }
      - record: zklock:job_max_age_seconds
        expr: 30 * 3600
        labels: { job: node, template: /jobs/backup }
