# Example alerts for Prometheus: add this file to `rule_files`. The job is that of docs/06-operations/10-monitoring.md.
# Several nodes report the same figures about the fabric, so the rules take the highest.
groups:
  - name: bootfabric
    rules:
      - alert: BootfabricMachinesDown
        expr: max by (job) (bootfabric_machines{state="down"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Machines that are down: {{ $value }}. Run `bootfabric status --only down`."

      - alert: BootfabricMachinesDoNotBoot
        expr: max by (job) (sum by (job, instance) (bootfabric_machines{state=~"failed|silent|waiting"})) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Machines that failed, hang or wait for admission: {{ $value }}. Run `bootfabric status --only attention`."

      # Nodes forget a machine three days after its last state. One that the configuration lists is then unseen.
      - alert: BootfabricMachinesUnseen
        expr: max by (job) (bootfabric_machines{state="unseen"}) > 0
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "Listed machines that no node has seen: {{ $value }}. Run `bootfabric status --only unseen`."

      - alert: BootfabricConfigurationFails
        expr: max by (job) (bootfabric_machines_with_config_errors) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Machines with a configuration error: {{ $value }}. Run `bootfabric config status`."

      - alert: BootfabricMachinesDiffer
        expr: max by (job) (bootfabric_machines_with_drift) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Machines that were changed by hand: {{ $value }}. Run `bootfabric config status`."

      # Also while no node boots machines, as after `dhcp stop`.
      - alert: BootfabricMachinesWouldNotBoot
        expr: max by (job) (bootfabric_unbootable_machines) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Machines that would not boot after a power failure: {{ $value }}. Run `bootfabric status`."

      - alert: BootfabricConflicts
        expr: max by (job) (bootfabric_conflicts) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Changes by operators are in conflict. Run `bootfabric conflict ls`."

      - alert: BootfabricNodeFaults
        expr: max by (job, kind) (bootfabric_faults{kind!="health-check"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Nodes with the fault {{ $labels.kind }}: {{ $value }}. Run `bootfabric status --only attention`."

      # Each machine reports its own.
      - alert: BootfabricHealthCheckFails
        expr: max by (job, instance, check) (bootfabric_health_check_failed) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The health check {{ $labels.check }} fails on {{ $labels.instance }}. `bootfabric explain` has its output."

      - alert: BootfabricRolloutStuck
        expr: max by (job) (bootfabric_rollouts{state="stuck"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A rollout does not continue. Run `bootfabric rollout status`."

      - alert: BootfabricImageLost
        expr: max by (job) (bootfabric_images_at_risk{risk="no-copy"}) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Images in use that no node has: {{ $value }}. Run `bootfabric up` on the computer that built them."

      # A new image has one copy until its keepers have downloaded it.
      - alert: BootfabricImageHasOneCopy
        expr: max by (job) (sum by (job, instance) (bootfabric_images_at_risk{risk=~"only-operator|one-copy"})) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Images in use that one computer could take away: {{ $value }}. Run `bootfabric status`."

      # Without this, the rules above would fall silent when all nodes are gone.
      - alert: BootfabricNoNodeReports
        expr: absent(bootfabric_machines_with_config_errors)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No node reports the state of the fabric."
