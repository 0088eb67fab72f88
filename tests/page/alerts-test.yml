# For `promtool test rules`.
rule_files: [../../docs/examples/alerts.yml]
evaluation_interval: 1m

tests:
  - name: a reboot raises no alert, and lasting faults raise one each, however many nodes report them
    interval: 1m
    input_series:
      - {series: 'bootfabric_machines{job="j", instance="a", state="down"}', values: 1 1 1 0x6 2x20}
      - {series: 'bootfabric_machines{job="j", instance="b", state="down"}', values: 1 1 1 0x6 2x20}
      - {series: 'bootfabric_machines{job="j", instance="a", state="failed"}', values: 0x9 1x20}
      - {series: 'bootfabric_machines{job="j", instance="a", state="silent"}', values: 0x9 2x20}
      - {series: 'bootfabric_machines{job="j", instance="b", state="silent"}', values: 0x9 2x20}
      - {series: 'bootfabric_machines{job="j", instance="a", state="booting"}', values: 9x30}
      - {series: 'bootfabric_machines_with_config_errors{job="j", instance="a"}', values: 0x9 4x20}
      - {series: 'bootfabric_machines_with_drift{job="j", instance="a"}', values: 0x9 2x20}
      - {series: 'bootfabric_rollouts{job="j", instance="a", state="paused"}', values: 1x30}
      - {series: 'bootfabric_rollouts{job="j", instance="a", state="stuck"}', values: 0x11 1x18}
      - {series: 'bootfabric_conflicts{job="j", instance="a"}', values: 0x11 1x18}
    alert_rule_test:
      - {eval_time: 2m, alertname: BootfabricMachinesDown}
      - {eval_time: 9m, alertname: BootfabricMachinesDoNotBoot}
      - {eval_time: 11m, alertname: BootfabricRolloutStuck}
      - {eval_time: 25m, alertname: BootfabricNoNodeReports}
      - eval_time: 25m
        alertname: BootfabricMachinesDown
        exp_alerts:
          - exp_labels: {job: j, severity: critical}
            exp_annotations: {summary: "Machines that are down: 2. Run `bootfabric status --only down`."}
      - eval_time: 25m
        alertname: BootfabricMachinesDoNotBoot
        exp_alerts:
          - exp_labels: {job: j, severity: warning}
            exp_annotations: {summary: "Machines that failed, hang or wait for admission: 3. Run `bootfabric status --only attention`."}
      - eval_time: 25m
        alertname: BootfabricConfigurationFails
        exp_alerts:
          - exp_labels: {job: j, severity: warning}
            exp_annotations: {summary: "Machines with a configuration error: 4. Run `bootfabric config status`."}
      - eval_time: 25m
        alertname: BootfabricMachinesDiffer
        exp_alerts:
          - exp_labels: {job: j, severity: warning}
            exp_annotations: {summary: "Machines that were changed by hand: 2. Run `bootfabric config status`."}
      - eval_time: 25m
        alertname: BootfabricRolloutStuck
        exp_alerts:
          - exp_labels: {job: j, severity: warning}
            exp_annotations: {summary: "A rollout does not continue. Run `bootfabric rollout status`."}
      - eval_time: 25m
        alertname: BootfabricConflicts
        exp_alerts:
          - exp_labels: {job: j, severity: warning}
            exp_annotations: {summary: "Changes by operators are in conflict. Run `bootfabric conflict ls`."}
      - eval_time: 45m
        alertname: BootfabricNoNodeReports
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "No node reports the state of the fabric."}

  - name: a listed machine is missing for an hour
    interval: 1m
    input_series:
      - {series: 'bootfabric_machines{job="j", instance="a", state="unseen"}', values: 1x70}
    alert_rule_test:
      - {eval_time: 55m, alertname: BootfabricMachinesUnseen}
      - eval_time: 65m
        alertname: BootfabricMachinesUnseen
        exp_alerts:
          - exp_labels: {job: j, severity: info}
            exp_annotations: {summary: "Listed machines that no node has seen: 1. Run `bootfabric status --only unseen`."}

  - name: each kind of fault that lasts raises one alert
    interval: 1m
    input_series:
      - {series: 'bootfabric_faults{job="j", instance="a", kind="store-full"}', values: 2x10}
      - {series: 'bootfabric_faults{job="j", instance="b", kind="store-full"}', values: 2x10}
      - {series: 'bootfabric_faults{job="j", instance="a", kind="slow"}', values: 1 1 0x8}
    alert_rule_test:
      - eval_time: 8m
        alertname: BootfabricNodeFaults
        exp_alerts:
          - exp_labels: {job: j, kind: store-full, severity: warning}
            exp_annotations: {summary: "Nodes with the fault store-full: 2. Run `bootfabric status --only attention`."}

  - name: a failing health check raises one alert
    interval: 1m
    input_series:
      - {series: 'bootfabric_faults{job="j", instance="a", kind="health-check"}', values: 1x10}
      - {series: 'bootfabric_health_check_failed{job="j", instance="n1", check="10-disk", line=""}', values: 1x10}
    alert_rule_test:
      - {eval_time: 8m, alertname: BootfabricNodeFaults}
      - eval_time: 8m
        alertname: BootfabricHealthCheckFails
        exp_alerts:
          - exp_labels: {job: j, instance: n1, check: 10-disk, severity: warning}
            exp_annotations: {summary: "The health check 10-disk fails on n1. `bootfabric explain` has its output."}
