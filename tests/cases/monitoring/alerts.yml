# Unit tests of docs/monitoring/alerts.yml, for `promtool test rules`.
rule_files:
  - ../../../docs/monitoring/alerts.yml

evaluation_interval: 1m

tests:
  - name: a link that three control nodes report as down is one alert, which ends with the problem
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="LINK_DOWN", subject="link db", severity="failing", scope="cluster"}'
        values: "1x5 stale"
      - series: 'postroad_problem{job="postroad", instance="b", code="LINK_DOWN", subject="link db", severity="failing", scope="cluster"}'
        values: "1x5 stale"
      - series: 'postroad_problem{job="postroad", instance="c", code="LINK_DOWN", subject="link db", severity="failing", scope="node"}'
        values: "1x5 stale"
    alert_rule_test:
      - { eval_time: 0m, alertname: PostroadLinkDown, exp_alerts: [] }
      - eval_time: 4m
        alertname: PostroadLinkDown
        exp_alerts:
          - exp_labels: { severity: critical, job: postroad, code: LINK_DOWN, subject: link db }
            exp_annotations:
              summary: "Connections over link db fail (LINK_DOWN)."
              description: "Run `postroad status` on any node. It names the end of the link that fails, and why."
      - { eval_time: 4m, alertname: PostroadFailing, exp_alerts: [] }
      - { eval_time: 7m, alertname: PostroadLinkDown, exp_alerts: [] }

  - name: a control node that is cut off is not an outage while another one leads
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="CONTROL_NO_LEADER", subject="control", severity="failing", scope="cluster"}'
        values: "1x10"
      - series: 'postroad_control_leader{job="postroad", instance="b"}'
        values: "1x5 0x5"
    promql_expr_test:
      - { eval_time: 5m, expr: ALERTS, exp_samples: [] }
      - eval_time: 9m
        expr: ALERTS
        exp_samples:
          - { value: 1, labels: 'ALERTS{alertname="PostroadNoLeader", alertstate="firing", job="postroad", severity="critical"}' }

  - name: a dead relay is one alert, and a node that alone misses another relay is one more
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="RELAY_UNREACHABLE", subject="relay fra-1", severity="degraded", scope="cluster"}'
        values: "1x10"
      - series: 'postroad_problem{job="postroad", instance="b", code="SESSION_DOWN", subject="relay fra-1", severity="degraded", scope="node"}'
        values: "1x10"
      - series: 'postroad_problem{job="postroad", instance="c", code="SESSION_DOWN", subject="relay par-1", severity="degraded", scope="node"}'
        values: "1x10"
    promql_expr_test:
      - eval_time: 6m
        expr: 'count by (alertname, code, instance) (ALERTS{alertstate="firing"})'
        exp_samples:
          - { value: 1, labels: '{alertname="PostroadDegraded", code="RELAY_UNREACHABLE"}' }
          - { value: 1, labels: '{alertname="PostroadDegraded", code="SESSION_DOWN", instance="c"}' }

  - name: a problem that both the node and a control node report is one alert
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="STORE_UNWRITABLE", subject="node b", severity="degraded", scope="cluster"}'
        values: "1x10"
      - series: 'postroad_problem{job="postroad", instance="b", code="STORE_UNWRITABLE", subject="node b", severity="degraded", scope="node"}'
        values: "1x10"
    promql_expr_test:
      - eval_time: 6m
        expr: count by (alertname) (ALERTS)
        exp_samples:
          - { value: 1, labels: '{alertname="PostroadDegraded"}' }

  - name: a healthy cluster of three hosts has no alert
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="RELAYS_ON_CONTROL", subject="relays", severity="at risk", scope="cluster"}'
        values: "1x90"
      - { series: 'up{job="postroad", instance="a"}', values: "1x90" }
      - { series: 'up{job="other", instance="x"}', values: "0x90" }
      - { series: 'postroad_control_term{job="postroad", instance="a"}', values: "4x45 5x45" }
      - { series: 'postroad_policy_lease_ends_timestamp_seconds{job="postroad", instance="a"}', values: "259200+60x90" }
      - { series: 'postroad_certificate_expires_timestamp_seconds{job="postroad", instance="a"}', values: "351000x90" }
      - { series: 'postroad_workload_starts_total{job="postroad", instance="a", workload="api"}', values: "1x80 2x10" }
      - { series: 'postroad_http_requests_total{job="postroad", instance="a", workload="api", node="a", code="2xx"}', values: "0+600x90" }
      - { series: 'postroad_http_requests_total{job="postroad", instance="a", workload="api", node="a", code="5xx"}', values: "0+6x90" }
    promql_expr_test:
      - { eval_time: 90m, expr: ALERTS, exp_samples: [] }

  - name: a lease that stands still says how much time is left
    interval: 1m
    input_series:
      - { series: 'postroad_policy_lease_ends_timestamp_seconds{job="postroad", instance="a"}', values: "9000x30" }
    alert_rule_test:
      - { eval_time: 19m, alertname: PostroadPolicyLeaseNotRenewed, exp_alerts: [] }
      - eval_time: 30m
        alertname: PostroadPolicyLeaseNotRenewed
        exp_alerts:
          - exp_labels: { severity: warning, job: postroad, instance: a }
            exp_annotations:
              summary: "The policy lease of a is not renewed, and ends in 2h 0m 0s."
              description: "Relays admit no new connections after their lease has ended. Run `postroad status` on that node."

  - name: each other fault raises its alert
    interval: 1m
    input_series:
      - series: 'postroad_problem{job="postroad", instance="a", code="WORKLOAD_DOWN", subject="workload api", severity="failing", scope="cluster"}'
        values: "1x70"
      - series: 'postroad_problem{job="postroad", instance="a", code="ROUTE_DOWN", subject="route web", severity="failing", scope="cluster"}'
        values: "1x70"
      - series: 'postroad_problem{job="postroad", instance="b", code="SESSIONS_NONE", subject="sessions", severity="failing", scope="node"}'
        values: "1x70"
      - series: 'postroad_problem{job="postroad", instance="a", code="RELAYS_ONE", subject="relays", severity="at risk", scope="cluster"}'
        values: "1x70"
      - { series: 'up{job="postroad", instance="a"}', values: "1x70" }
      - { series: 'up{job="postroad-database", instance="d"}', values: "0x70" }
      - { series: 'postroad_control_term{job="postroad", instance="a"}', values: "1+1x70" }
      - { series: 'postroad_certificate_expires_timestamp_seconds{job="postroad", instance="a"}', values: "200000x70" }
      - { series: 'postroad_tunnels_refused_total{job="postroad", instance="a", end="consumer", reason="PATH_ABSENT"}', values: "0+60x70" }
      - { series: 'postroad_workload_starts_total{job="postroad", instance="a", workload="api"}', values: "1+1x70" }
      - { series: 'postroad_http_requests_total{job="postroad", instance="a", workload="api", node="a", code="2xx"}', values: "0+600x70" }
      - { series: 'postroad_http_requests_total{job="postroad", instance="a", workload="api", node="a", code="5xx"}', values: "0+60x70" }
      - { series: 'postroad_database_primary_known{job="postroad", instance="e"}', values: "0x70" }
      - { series: 'postroad_database_node_healthy{job="postroad", instance="e", node="db-1"}', values: "0x70" }
      - { series: 'postroad_database_node_lag_seconds{job="postroad", instance="e", node="db-2"}', values: "60x70" }
      - { series: 'postroad_media_available{job="postroad", instance="a"}', values: "0x70" }
      - { series: 'postroad_media_relay_state{job="postroad", instance="a", relay="ams", state="down"}', values: "1x70" }
      - { series: 'postroad_media_relay_state{job="postroad", instance="a", relay="fra", state="down"}', values: "0x70" }
    promql_expr_test:
      - eval_time: 70m
        expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        exp_samples:
          - { value: 1, labels: '{alertname="PostroadWorkloadDown"}' }
          - { value: 1, labels: '{alertname="PostroadRouteDown"}' }
          - { value: 1, labels: '{alertname="PostroadFailing"}' }
          - { value: 1, labels: '{alertname="PostroadAtRisk"}' }
          - { value: 1, labels: '{alertname="PostroadTargetDown"}' }
          - { value: 1, labels: '{alertname="PostroadAllTargetsDown"}' }
          - { value: 1, labels: '{alertname="PostroadFrequentElections"}' }
          - { value: 1, labels: '{alertname="PostroadCertificateExpiring"}' }
          - { value: 1, labels: '{alertname="PostroadConnectionsRefused"}' }
          - { value: 1, labels: '{alertname="PostroadWorkloadRestarting"}' }
          - { value: 1, labels: '{alertname="PostroadHttpErrors"}' }
          - { value: 1, labels: '{alertname="PostroadDatabaseNoPrimary"}' }
          - { value: 1, labels: '{alertname="PostroadDatabaseNodeUnhealthy"}' }
          - { value: 1, labels: '{alertname="PostroadDatabaseReplicaLagging"}' }
          - { value: 1, labels: '{alertname="PostroadMediaUnavailable"}' }
          - { value: 1, labels: '{alertname="PostroadMediaRelayDown"}' }
