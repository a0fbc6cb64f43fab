# Prometheus alert rules for Postroad. docs/monitoring.md explains how to use them.
#
# The rules assume that all nodes of a cluster share one job whose name begins with "postroad".
# Severity "critical" is meant to wake somebody, "warning" can wait for working hours, and "info" is for a ticket.
#
# Every control node reports the problems of the whole cluster, so the rules merge them by code and subject.
# The alert for a problem with scope="node" keeps the instance label, unless a control node reports the same problem.
groups:
  - name: postroad-outages
    rules:
      - alert: PostroadLinkDown
        expr: |
          max by (job, code, subject) (postroad_problem{code=~"LINK_DOWN|LINK_TARGET_UNREACHABLE|LINK_UNREGISTERED"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Connections over {{ $labels.subject }} fail ({{ $labels.code }})."
          description: "Run `postroad status` on any node. It names the end of the link that fails, and why."

      - alert: PostroadWorkloadDown
        expr: |
          max by (job, subject) (postroad_problem{code="WORKLOAD_DOWN"})
        for: 1m
        # A program that keeps crashing runs briefly between its failures.
        keep_firing_for: 5m
        labels:
          severity: critical
        annotations:
          summary: "No replica of {{ $labels.subject }} runs."
          description: "Run `postroad workload show NAME` to see why, and `postroad workload logs NAME` for its output."

      - alert: PostroadRouteDown
        expr: |
          max by (job, subject) (postroad_problem{code="ROUTE_DOWN"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No server of {{ $labels.subject }} works."
          description: "Run `postroad health` to see which probes fail."

      # A control node that is cut off sees no leader, although the others may have one.
      - alert: PostroadNoLeader
        expr: |
          max by (job) (postroad_problem{code="CONTROL_NO_LEADER"})
          unless on (job) (postroad_control_leader == 1)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The control plane of {{ $labels.job }} has no leader, so nothing can be changed."
          description: >-
            Make sure that more than half of the control nodes run and reach each other.
            `postroad control list` shows them. Links keep working until the policy lease ends.

      # The next three rules cover every other problem that `postroad status` reports, including those that later
      # releases add.
      - alert: PostroadFailing
        expr: |
          max by (job, code, subject) (postroad_problem{scope="cluster", severity="failing",
            code!~"LINK_DOWN|LINK_TARGET_UNREACHABLE|LINK_UNREGISTERED|WORKLOAD_DOWN|ROUTE_DOWN|CONTROL_NO_LEADER"})
          or (
            max by (job, instance, code, subject) (postroad_problem{scope="node", severity="failing",
              code!~"LINK_DOWN|LINK_TARGET_UNREACHABLE|LINK_UNREGISTERED"})
            unless on (job, code, subject) postroad_problem{scope="cluster"}
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Something does not work: {{ $labels.code }} ({{ $labels.subject }})."
          description: "Run `postroad status` for the cause and the next step. If the alert has an instance, run it there."

  - name: postroad-cluster
    rules:
      # When a relay dies, every node loses its session with it. The relay's own problem is enough.
      - alert: PostroadDegraded
        expr: |
          max by (job, code, subject) (postroad_problem{scope="cluster", severity="degraded"})
          or (
            max by (job, instance, code, subject) (postroad_problem{scope="node", severity="degraded"})
            unless on (job, code, subject) postroad_problem{scope="cluster"}
            unless on (job, subject) postroad_problem{scope="cluster", code=~"RELAY_UNREACHABLE|RELAY_PENDING"}
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Something is broken, and the rest works without it: {{ $labels.code }} ({{ $labels.subject }})."
          description: "Run `postroad status` for the cause and the next step. If the alert has an instance, run it there."

      # A small cluster whose relays run on its control nodes has RELAYS_ON_CONTROL by design.
      - alert: PostroadAtRisk
        expr: |
          max by (job, code, subject) (postroad_problem{scope="cluster", severity="at risk", code!="RELAYS_ON_CONTROL"})
          or (
            max by (job, instance, code, subject) (postroad_problem{scope="node", severity="at risk"})
            unless on (job, code, subject) postroad_problem{scope="cluster"}
          )
        for: 1h
        labels:
          severity: info
        annotations:
          summary: "The next failure may cause an outage: {{ $labels.code }} ({{ $labels.subject }})."
          description: "Run `postroad status` for the cause and the next step. If the alert has an instance, run it there."

      - alert: PostroadTargetDown
        expr: |
          up{job=~"postroad.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          description: "Run `postroad status` on that host. If the node runs, check the console's address, certificate and token."

      # If there is no scrape target, none of the other rules can fire.
      - alert: PostroadAllTargetsDown
        expr: |
          max by (job) (up{job=~"postroad.*"}) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any target of {{ $labels.job }}."
          description: "Check the network of Prometheus, then run `postroad status` on a control node."

      - alert: PostroadFrequentElections
        expr: |
          max by (job) (changes(postroad_control_term[30m])) > 5
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The control plane of {{ $labels.job }} keeps electing new leaders."
          description: "Check the disks of the control nodes and the network between them. `postroad control list` shows their lag."

      # The leader renews each lease every minute.
      - alert: PostroadPolicyLeaseNotRenewed
        expr: |
          (postroad_policy_lease_ends_timestamp_seconds == postroad_policy_lease_ends_timestamp_seconds offset 15m) - time()
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The policy lease of {{ $labels.instance }} is not renewed, and ends in {{ $value | humanizeDuration }}."
          description: "Relays admit no new connections after their lease has ended. Run `postroad status` on that node."

      # A certificate lasts eight days and is renewed after four.
      - alert: PostroadCertificateExpiring
        expr: |
          postroad_certificate_expires_timestamp_seconds - time() < 3 * 86400
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The node certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          description: "Run `postroad status` on that node. It must reach a promoted control node to renew its certificate."

      - alert: PostroadMixedReleases
        expr: |
          count by (job) (count by (job, version) (postroad_build_info)) > 1
        for: 2d
        labels:
          severity: info
        annotations:
          summary: "The nodes of {{ $labels.job }} have run different releases for two days."
          description: "Finish the upgrade. `postroad node list` shows the release of each node."

  - name: postroad-traffic
    rules:
      - alert: PostroadConnectionsRefused
        expr: |
          sum by (job, instance, reason) (rate(postroad_tunnels_refused_total{end="consumer"}[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "New connections from {{ $labels.instance }} are refused with {{ $labels.reason }}."
          description: "Run `postroad status` on that node. Its log names the links."

      # The counter exists only while a replica runs. A program that exits immediately is reported as a workload that is
      # down.
      - alert: PostroadWorkloadRestarting
        expr: |
          max by (job, workload) (increase(postroad_workload_starts_total[15m])) > 4
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Workload {{ $labels.workload }} keeps restarting."
          description: "Read its output with `postroad workload logs {{ $labels.workload }}`."

      - alert: PostroadHttpErrors
        expr: |
          sum by (job, workload) (rate(postroad_http_requests_total{code="5xx"}[5m]))
          / sum by (job, workload) (rate(postroad_http_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to workload {{ $labels.workload }} fail."
          description: "See its replicas with `postroad workload show {{ $labels.workload }}`."

  - name: postroad-balancers
    rules:
      - alert: PostroadDatabaseNoPrimary
        expr: |
          postroad_database_primary_known == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The database balancer at {{ $labels.instance }} has no primary, so it refuses write connections."
          description: "Run `postroad balancer status` on its host. It shows why each database is not the primary."

      - alert: PostroadDatabaseNodeUnhealthy
        expr: |
          postroad_database_node_healthy == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The balancer at {{ $labels.instance }} excludes database {{ $labels.node }}."
          description: "Run `postroad balancer status` on its host to see the error of the last probe."

      - alert: PostroadDatabaseReplicaLagging
        expr: |
          postroad_database_node_lag_seconds > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Database {{ $labels.node }} is {{ $value | humanizeDuration }} behind its primary."
          description: "Check its replication. `postroad balancer status` shows whether it still gets reads."

      - alert: PostroadMediaUnavailable
        expr: |
          postroad_media_available == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The media balancer at {{ $labels.instance }} refuses new requests."
          description: "Run `postroad media status`, or `postroad balancer status` for a standalone balancer."

      - alert: PostroadMediaRelayDown
        expr: |
          max by (job, relay) (postroad_media_relay_state{state="down"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "At least one media balancer cannot reach media relay {{ $labels.relay }}."
          description: "Check the media relay and its UDP port. `postroad media status` shows what each balancer sees."
