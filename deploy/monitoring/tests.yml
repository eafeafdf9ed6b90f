# promtool test rules deploy/monitoring/tests.yml
rule_files:
  - rules.yml
  - alerts.yml

evaluation_interval: 5s

tests:
  - name: a worker that is away for 15 s is reported, one that is back sooner is not
    interval: 5s
    input_series:
      - series: 'neurofed_worker_up{instance="a", worker="w0"}'
        values: "1 1 0 0 0 0 0 0"
      - series: 'neurofed_worker_up{instance="a", worker="w1"}'
        values: "1 1 0 0 1 1 1 1"
    alert_rule_test:
      - eval_time: 20s
        alertname: NeuroFedWorkerLost
        exp_alerts: []
      - eval_time: 30s
        alertname: NeuroFedWorkerLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "Not connected: w0"
              action: Look at the power, the network and the log of the board. It comes back by itself when it can.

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
              action: The page and the report of the run name the classes or workers, and say what to do.

  - name: silence is no progress only while a run is running
    interval: 1m
    input_series:
      - series: 'neurofed_run_last_event_timestamp_seconds{instance="a"}'
        values: "0x20"
      - series: 'neurofed_run_state{instance="a", state="running"}'
        values: "1x20"
      - series: 'neurofed_run_last_event_timestamp_seconds{instance="b"}'
        values: "0x20"
      - series: 'neurofed_run_state{instance="b", state="running"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 5m
        alertname: NeuroFedNoProgress
        exp_alerts: []
      - eval_time: 7m
        alertname: NeuroFedNoProgress
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: Nothing has happened in the run for 7m 0s
              action: See which workers are training at the page; a lower --stall-timeout-s gives stuck tasks up sooner.

  - name: quarantine is reported at once
    interval: 5s
    input_series:
      - series: 'neurofed_worker_quarantined{instance="a", worker="w0"}'
        values: "0 1"
      - series: 'neurofed_worker_quarantined{instance="a", worker="w1"}'
        values: "0 0"
    alert_rule_test:
      - eval_time: 5s
        alertname: NeuroFedQuarantine
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "In quarantine: w0"
              action: The worker broke a rule, and gets no more tasks in this run. The log of the run has the reason.

  - name: boards that are too hot or of another version, and a run that lacks workers, are reported
    interval: 1m
    input_series:
      - series: 'neurofed_worker_temperature_celsius{instance="a", worker="w0"}'
        values: "85x10"
      - series: 'neurofed_worker_temperature_celsius{instance="a", worker="w1"}'
        values: "60x10"
      - series: 'neurofed_worker_resting{instance="a", worker="w1"}'
        values: "0x10"
      - series: 'neurofed_worker_other_version{instance="a", worker="w0"}'
        values: "0x10"
      - series: 'neurofed_worker_other_version{instance="a", worker="w1"}'
        values: "1x10"
      - series: 'neurofed_run_missing_workers{instance="a"}'
        values: "2x10"
    alert_rule_test:
      - eval_time: 6m
        alertname: NeuroFedWorkerHot
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "Too hot: w0"
              action: Cool the board. Until then it computes more slowly, or pauses.
      - eval_time: 6m
        alertname: NeuroFedWorkerVersion
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w1}
            exp_annotations:
              summary: "Another version than the aggregator's: w1"
              action: Install the aggregator's version on the board, as docs/boards.md shows.
      - eval_time: 6m
        alertname: NeuroFedRunWaits
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "Workers that the run waits for: 2"
              action: Start the missing workers, or stop the run and submit it for fewer.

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
      - series: 'neurofed_disk_size_bytes{instance="full"}'
        values: "1000x30"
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
              action: Free space. With a full disk, a standing run waits and other runs fail. Their checkpoints are kept.
          - exp_labels: {severity: warning, instance: filling}
            exp_annotations: *disk

  - name: a dead aggregator and a failed run are reported
    interval: 15s
    input_series:
      - series: 'up{job="neurofed", instance="a"}'
        values: "1 0 0 0 0"
      - series: 'neurofed_run_state{instance="b", state="failed"}'
        values: "0 1 1 1 1"
    alert_rule_test:
      - eval_time: 1m
        alertname: NeuroFedAggregatorDown
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, job: neurofed}
            exp_annotations:
              summary: The aggregator a does not answer
              action: "Its runs go on when it is started again: see docs/runs.md."
      - eval_time: 1m
        alertname: NeuroFedRunFailed
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, state: failed}
            exp_annotations:
              summary: The run failed
              action: Its reason is at the page and in `neurofed runs`; `neurofed resume` goes on from the last checkpoint.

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
              action: "A worker renews its own while it is connected; if it does not, see its log. For the others, run `neurofed provision renew`. See docs/boards.md."
      - eval_time: 15m
        alertname: NeuroFedCertificateExpiring
        exp_alerts: []

  - name: each cause of stopped learning is reported, until it is gone
    interval: 1m
    input_series:
      - series: 'neurofed_worker_disk_free_bytes{instance="a", worker="w0"}'
        values: "9e9 9e9 0 0 0 9e9 9e9"
      - series: 'neurofed_worker_disk_size_bytes{instance="a", worker="w0"}'
        values: "1e10x6"
      - series: 'neurofed_worker_data_fault{instance="a", worker="w0", data="own", problem="is missing", remedy="Mount it."}'
        values: "_ _ 1 1 1 stale"
      - series: 'neurofed_worker_cannot_predict{instance="a", worker="w0"}'
        values: "0 0 1 1 1 0 0"
      - series: 'neurofed_worker_unknown_answers_ratio{instance="a", worker="w0"}'
        values: "0 0.2 0.21 0.21 0.21 0.2 0"
      - series: 'neurofed_worker_recent_answers{instance="a", worker="w0"}'
        values: "100x6"
      - series: 'neurofed_worker_unknown_answers_ratio{instance="a", worker="w1"}'
        values: "1x6"
      - series: 'neurofed_worker_recent_answers{instance="a", worker="w1"}'
        values: "9x6"
      - series: 'neurofed_worker_missed_rounds{instance="a", worker="w0"}'
        values: "0 1 2 3 4 0 0"
      - series: 'neurofed_standing_run_stalled{instance="a", run_id="yard"}'
        values: "0 0 1 1 1 0 0"
      - series: 'neurofed_standing_run_stalled{instance="a", run_id="gate"}'
        values: "0x6"
      - series: 'neurofed_standing_run_folder_lost{instance="a", run_id="yard", worker="w0"}'
        values: "_ _ 1 1 1 stale"
      - series: 'neurofed_standing_run_class_unused{instance="a", run_id="yard", class="horse"}'
        values: "_ _ 1 1 1 stale"
    alert_rule_test:
      - {eval_time: 1m, alertname: NeuroFedWorkerDiskFull, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedWorkerDiskFull
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "The disk is full, or nearly: w0"
              action: "Free space on the disk of the board's `--state-dir`. With a full or read-only disk, it cannot train."
      - {eval_time: 6m, alertname: NeuroFedWorkerDiskFull, exp_alerts: []}
      - {eval_time: 2m, alertname: NeuroFedWorkerLacksData, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedWorkerLacksData
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0, data: own, problem: is missing, remedy: Mount it.}
            exp_annotations:
              summary: "The data folder 'own' is missing: w0"
              action: "Mount it."
      - {eval_time: 6m, alertname: NeuroFedWorkerLacksData, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedWorkerCannotPredict
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, worker: w0}
            exp_annotations:
              summary: "Cannot predict: w0"
              action: "The page, and `/health` of the board's `--serve` port, have the cause."
      - {eval_time: 6m, alertname: NeuroFedWorkerCannotPredict, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedMostAnswersUnknown
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "Many answers are unknown: w0"
              action: "The scene has probably changed. Label some frames on the board, so that a run can learn them."
      - {eval_time: 6m, alertname: NeuroFedMostAnswersUnknown, exp_alerts: []}
      - {eval_time: 1m, alertname: NeuroFedWorkerMissesRounds, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedWorkerMissesRounds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, worker: w0}
            exp_annotations:
              summary: "Misses round after round: w0"
              action: "Its log has the cause. The alert ends with its next update."
      - {eval_time: 6m, alertname: NeuroFedWorkerMissesRounds, exp_alerts: []}
      - {eval_time: 1m, alertname: NeuroFedStandingRunStalled, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedStandingRunStalled
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, run_id: yard}
            exp_annotations:
              summary: "The standing run yard cannot train"
              action: "It continues by itself once the cause is gone."
      - {eval_time: 6m, alertname: NeuroFedStandingRunStalled, exp_alerts: []}
      - {eval_time: 1m, alertname: NeuroFedFolderLost, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedFolderLost
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, run_id: yard, worker: w0}
            exp_annotations:
              summary: "The data folder of run yard is gone or empty: w0"
              action: "Mount or restore the folder. The board's log names it."
      - {eval_time: 6m, alertname: NeuroFedFolderLost, exp_alerts: []}
      - {eval_time: 1m, alertname: NeuroFedClassNotLearned, exp_alerts: []}
      - eval_time: 4m
        alertname: NeuroFedClassNotLearned
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, run_id: yard, class: horse}
            exp_annotations:
              summary: "The run yard leaves out a new class: horse"
              action: "If the name is a mistake, rename the folder. Otherwise stop the run, and start one with `--new-classes`."
      - {eval_time: 6m, alertname: NeuroFedClassNotLearned, exp_alerts: []}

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
