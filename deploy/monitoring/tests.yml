# promtool test rules deploy/monitoring/tests.yml
# tests/unit/server/web/test_attention.py tests the alerts that the aggregator decides, with its real series.
rule_files:
  - rules.yml
  - alerts.yml

evaluation_interval: 5s

tests:
  - name: a warning about the model is reported if it lasts
    interval: 1m
    input_series:
      - series: 'neurofed_model_warning{instance="a", kind="never-predicted", text="A class is never predicted"}'
        values: "1x20"
      - series: 'neurofed_model_warning{instance="a", kind="majority-class", text="No better than the majority class"}'
        values: "1x5 0x14"
      - series: 'neurofed_model_warning{instance="a", kind="few-examples", text="Too few held-out examples"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 17m
        alertname: NeuroFedModelWarning
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, kind: never-predicted, text: A class is never predicted}
            exp_annotations:
              summary: A class is never predicted
              action: The dashboard and the report of the run name the classes or workers, and say what to do.

  - name: a fall of more than ten points within a run is reported, that of the next run's first model is not
    interval: 1m
    input_series:
      - series: 'neurofed_accuracy_ratio{instance="a"}'
        values: "0.9 0.9 0.85 0.85 0.75 0.75 0.75"
      - series: 'neurofed_run_started_timestamp_seconds{instance="a"}'
        values: "7x6"
      - series: 'neurofed_run_state{instance="a", state="running"}'
        values: "1x6"
      - series: 'neurofed_accuracy_ratio{instance="b"}'
        values: "0.9 0.9 0.9 0.1 0.1 0.1 0.1"
      - series: 'neurofed_run_started_timestamp_seconds{instance="b"}'
        values: "7 7 7 99 99 99 99"
      - series: 'neurofed_run_state{instance="b", state="running"}'
        values: "1x6"
    alert_rule_test:
      - eval_time: 3m30s
        alertname: NeuroFedAccuracyDrop
        exp_alerts: []
      - eval_time: 5m
        alertname: NeuroFedAccuracyDrop
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Accuracy fell to 75%, more than 10 points below its best
              action: Compare the workers' losses; a robust --strategy bounds what one of them can do.

  - name: a round that stays unsafe is reported
    interval: 30s
    input_series:
      - series: 'neurofed_evaluated_round{instance="a"}'
        values: "4 5 5 5 5"
      - series: 'neurofed_checkpoint_round{instance="a"}'
        values: "4 4 4 4 4"
      - series: 'neurofed_evaluated_round{instance="b"}'
        values: "4 5 5 5 5"
      - series: 'neurofed_checkpoint_round{instance="b"}'
        values: "4 4 5 5 5"
    alert_rule_test:
      - eval_time: 1m
        alertname: NeuroFedCheckpointFailing
        exp_alerts: []
      - eval_time: 2m
        alertname: NeuroFedCheckpointFailing
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: A finished round is not safe on disk
              action: Look at the aggregator's log and at the disk of its runs.

  - name: a disk that is full or soon will be is reported
    interval: 1m
    input_series:
      - series: 'neurofed_disk_free_bytes{instance="full"}'
        values: "40x30"
      - series: 'neurofed_alert{instance="full", alert="NeuroFedDiskFilling"}'
        values: "1x30"
      - series: 'neurofed_disk_free_bytes{instance="filling"}'
        values: "900-10x30"
      - series: 'neurofed_disk_size_bytes{instance="filling"}'
        values: "1000x30"
      - series: 'neurofed_disk_free_bytes{instance="well"}'
        values: "900x30"
      - series: 'neurofed_disk_size_bytes{instance="well"}'
        values: "1000x30"
    alert_rule_test:
      - eval_time: 20m
        alertname: NeuroFedDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, instance: full}
            exp_annotations: &disk
              summary: The disk of the runs is nearly full, or will be within four hours
              action: Free space. With a full disk, a continual run waits and other runs fail. Their checkpoints are kept.
          - exp_labels: {severity: warning, instance: filling}
            exp_annotations: *disk

  - name: a dead aggregator is reported
    interval: 15s
    input_series:
      - series: 'up{job="neurofed", instance="a"}'
        values: "1 0 0 0 0"
    alert_rule_test:
      - eval_time: 1m
        alertname: NeuroFedAggregatorDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: neurofed}
            exp_annotations:
              summary: The aggregator a does not answer
              action: "Its runs go on when it is started again: see docs/runs.md."

  - name: a certificate that expires, as the aggregator and its worker report it
    interval: 1m
    input_series:
      - series: 'neurofed_certificate_expiring{instance="a", role="worker", name="w"}'
        values: "1x10 0x10"
      - series: 'neurofed_certificate_expiring{instance="w", role="worker", name="w"}'
        values: "1x10 0x10"
      - series: 'neurofed_certificate_expiring{instance="a", role="authority", name="ca"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 8m
        alertname: NeuroFedCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, role: worker, name: w}
            exp_annotations:
              summary: "A certificate has expired, or will within 30 days: worker w"
              action: "A worker renews its own while it is connected; if it does not, see its log. For the others, run `neurofed provision renew`. See docs/security.md."
      - eval_time: 15m
        alertname: NeuroFedCertificateExpiring
        exp_alerts: []

  - name: joules per accuracy point, and operations skipped
    interval: 5s
    input_series:
      - series: 'neurofed_energy_joules_total{instance="a", engine="fp", component="dram", source="modelled"}'
        values: "1 2"
      - series: 'neurofed_energy_joules_total{instance="a", engine="bp", component="add", source="modelled"}'
        values: "3 4"
      - series: 'neurofed_accuracy_ratio{instance="a"}'
        values: "0.1 0.4"
      - series: 'neurofed_initial_accuracy_ratio{instance="a"}'
        values: "0.1 0.1"
      - series: 'neurofed_operations_total{instance="a", engine="fp", kind="dense"}'
        values: "0 100"
      - series: 'neurofed_operations_total{instance="a", engine="fp", kind="executed"}'
        values: "0 20"
    promql_expr_test:
      - expr: neurofed:joules_per_accuracy_point
        eval_time: 0s
        exp_samples: []
      - expr: round(neurofed:joules_per_accuracy_point, 0.001)
        eval_time: 5s
        exp_samples:
          - labels: '{instance="a"}'
            value: 0.2
      - expr: neurofed:skipped_operations:ratio
        eval_time: 5s
        exp_samples:
          - labels: 'neurofed:skipped_operations:ratio{instance="a", engine="fp"}'
            value: 0.8
