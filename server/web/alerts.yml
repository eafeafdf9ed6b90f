# Alerts for Prometheus, and the words of the dashboard's alerts. The aggregator decides `neurofed_alert` for both, in
# alert_rules.py. `for` only keeps a brief fault from sending a message. A summary with {{ $labels.worker }} must fit
# several workers, too.
groups:
  - name: neurofed
    rules:
      - alert: NeuroFedAggregatorDown
        expr: up{job="neurofed"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The aggregator {{ $labels.instance }} does not answer"
          action: "Its runs go on when it is started again: see docs/runs.md."
      - alert: NeuroFedWorkerLost
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerLost"})
        labels: {severity: warning}
        annotations:
          summary: "Not connected: {{ $labels.worker }}"
          action: "Check the board's power and network, and that its worker runs. If it is gone for good, press Remove, which locks it out, or run `neurofed workers --remove NAME`. To let it come back later, press Forget, or run `neurofed workers --forget NAME`."
      - alert: NeuroFedNoProgress
        expr: max without (alert) (neurofed_alert{alert="NeuroFedNoProgress"})
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Nothing has happened in the run for {{ $value | humanizeDuration }}"
          action: "The dashboard shows which workers are training. A lower --stall-timeout-s cancels stuck tasks sooner."
      - alert: NeuroFedQuarantine
        expr: max without (alert) (neurofed_alert{alert="NeuroFedQuarantine"})
        labels: {severity: warning}
        annotations:
          summary: "In quarantine: {{ $labels.worker }}"
          action: "The worker broke a rule, and gets no more tasks in this run. The log of the run has the reason."
      - alert: NeuroFedWorkerHot
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerHot"})
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Too hot: {{ $labels.worker }}"
          action: "Cool the board. Until then it computes more slowly, or pauses."
      - alert: NeuroFedCertificateExpiring
        # The dashboard's rule too, but workers also report this series
        expr: max by (role, name) (neurofed_certificate_expiring) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate has expired, or will within 30 days: {{ printf `%s %s` $labels.role $labels.name }}"
          action: "A worker renews its own while it is connected; if it does not, see its log. For the others, run `neurofed provision renew`. See docs/boards.md."
      - alert: NeuroFedWorkerRefused
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerRefused"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cannot join with neurofed {{ $labels.version }}: {{ $labels.worker }}"
          action: "Paste the output of `neurofed invite --upgrade` on each board, or upgrade the aggregator if it is the older one. Until then, a board predicts with the model that it has, and its runs wait."
      - alert: NeuroFedWorkerVersion
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerVersion"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Another version than the aggregator's: {{ $labels.worker }}"
          action: "Install the aggregator's version on the board, as docs/boards.md shows."
      - alert: NeuroFedWorkerDiskFull
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerDiskFull"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk is full, or nearly: {{ $labels.worker }}"
          action: "Free space on the disk of the board's `--state-dir`. With a full or read-only disk, it cannot train."
      - alert: NeuroFedWorkerLacksData
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerLacksData"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The data folder '{{ $labels.data }}' {{ $labels.problem }}: {{ $labels.worker }}"
          action: "{{ $labels.remedy }}"
      - alert: NeuroFedWorkerCannotPredict
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerCannotPredict"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cannot predict: {{ $labels.worker }}"
          action: "The dashboard shows the cause, and so does `/health` at the worker's `--serve` port."
      - alert: NeuroFedWorkerCannotSaveFrames
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerCannotSaveFrames"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cannot save the camera's frames: {{ $labels.worker }}"
          action: "Free space on the disk of the board's data folder, or make that folder writable."
      - alert: NeuroFedWorkerLacksModel
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerLacksModel"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Does not have the deployed model: {{ $labels.worker }}"
          action: "`neurofed workers` shows the cause. Remove it, and restart the worker."
      - alert: NeuroFedMostAnswersUnknown
        expr: max without (alert) (neurofed_alert{alert="NeuroFedMostAnswersUnknown"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Many answers are unknown: {{ $labels.worker }}"
          action: "The scene has probably changed. Label some frames on the board, so that a run can learn them."
      - alert: NeuroFedWorkerMissesRounds
        expr: max without (alert) (neurofed_alert{alert="NeuroFedWorkerMissesRounds"})
        labels: {severity: warning}
        annotations:
          summary: "Misses round after round: {{ $labels.worker }}"
          action: "Its log has the cause. The alert ends with its next update."
      - alert: NeuroFedStandingRunStalled
        expr: max without (alert) (neurofed_alert{alert="NeuroFedStandingRunStalled"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The continual run {{ $labels.run_id }} cannot train"
          action: "It continues by itself once the cause is gone."
      - alert: NeuroFedFolderLost
        expr: max without (alert) (neurofed_alert{alert="NeuroFedFolderLost"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The data folder of run {{ $labels.run_id }} is gone or empty: {{ $labels.worker }}"
          action: "Mount or restore the folder. The board's log names it."
      - alert: NeuroFedClassNotLearned
        expr: max without (alert) (neurofed_alert{alert="NeuroFedClassNotLearned"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The run {{ $labels.run_id }} leaves out a new class: {{ $labels.class }}"
          action: "If the name is a mistake, rename the folder. Otherwise stop the run, and start one with `--new-classes`."
      - alert: NeuroFedCycleRefused
        expr: max without (alert) (neurofed_alert{alert="NeuroFedCycleRefused"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The run {{ $labels.run_id }} has refused its last training cycle"
          action: "Review the newest labels on the labelling pages. A corrected label starts the next cycle."
      - alert: NeuroFedRunWaits
        expr: max without (alert) (neurofed_alert{alert="NeuroFedRunWaits"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Workers that the run waits for: {{ $value }}"
          action: "Start the missing workers. To train with fewer, press Train now, or run `neurofed resume RUN --min-workers N`."
      - alert: NeuroFedAccuracyDrop
        expr: >-
          neurofed_accuracy_ratio < max_over_time(neurofed_accuracy_ratio[30m]) - 0.10
          and on (instance) changes(neurofed_run_started_timestamp_seconds[30m]) == 0
          and on (instance) neurofed_run_state{state="running"} == 1
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Accuracy fell to {{ $value | humanizePercentage }}, more than 10 points below its best"
          action: "Compare the workers' losses; a robust --strategy bounds what one of them can do."
      - alert: NeuroFedModelWarning
        expr: neurofed_model_warning{kind!~"few-captions|few-examples|no-score|simulated-inputs|still-rising"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.text }}"
          action: "The dashboard and the report of the run name the classes or workers, and say what to do."
      - alert: NeuroFedCheckpointFailing
        expr: neurofed_evaluated_round > on (instance) neurofed_checkpoint_round
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A finished round is not safe on disk"
          action: "Look at the aggregator's log and at the disk of its runs."
      - alert: NeuroFedRunFailed
        expr: max without (alert) (neurofed_alert{alert="NeuroFedRunFailed"})
        labels: {severity: warning}
        annotations:
          summary: "The newest run failed"
          action: "The dashboard and `neurofed runs` show the reason. `neurofed resume RUN` continues from the last checkpoint. A new run also ends this alert."
      - alert: NeuroFedDiskUnwritable
        expr: max without (alert) (neurofed_alert{alert="NeuroFedDiskUnwritable"})
        labels: {severity: critical}
        annotations:
          summary: "The disk of the runs, at {{ $labels.disk }}, is {{ $labels.problem }}"
          action: "No run can train, but runs and reports can be read. Free space, or check the disk if it is read-only. Then resume the runs that have failed."
      - alert: NeuroFedDiskFilling
        expr: >-
          max without (alert) (neurofed_alert{alert="NeuroFedDiskFilling"})
          or predict_linear(neurofed_disk_free_bytes[1h], 4 * 3600) < 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of the runs is nearly full, or will be within four hours"
          action: "Free space. With a full disk, a continual run waits and other runs fail. Their checkpoints are kept."
