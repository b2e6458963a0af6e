# promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: notices fire no alert, and an unknown code raises a ticket
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="THROTTLED"}', values: '0+15x240'}
      - {series: 'countersign_reason_seconds{code="TOPIC_NOT_DURABLE"}', values: '0+15x240'}
      - {series: 'countersign_reason_seconds{code="OF_A_LATER_RELEASE"}', values: '0+15x240'}
    alert_rule_test:
      - {eval_time: 1h, alertname: CountersignStandsStill}
    promql_expr_test:
      - expr: count by (code, severity) (ALERTS{code!="DOWN"})
        eval_time: 1h
        exp_samples:
          - {labels: '{code="OF_A_LATER_RELEASE", severity="ticket"}', value: 1}

  - name: a healthy relay fires no alert
    interval: 15s
    input_series:
      - {series: 'countersign_ready{role="relay"}', values: '1x240'}
      - {series: 'countersign_relay_lease_lapses_total', values: '0x240'}
      - {series: 'messaging_client_sent_messages_total{messaging_destination_name="shop-events",outcome="ACCEPTED"}', values: '0+100x240'}
    alert_rule_test:
      - {eval_time: 1h, alertname: CountersignDown}
      - {eval_time: 1h, alertname: CountersignStandsStill}
      - {eval_time: 1h, alertname: CountersignBacklog}
      - {eval_time: 1h, alertname: CountersignTrouble}
      - {eval_time: 1h, alertname: CountersignHeldBack}
      - {eval_time: 1h, alertname: CountersignIndeterminate}
      - {eval_time: 1h, alertname: CountersignLeaseLapsed}

  - name: restarting brokers and relays fires no alert
    interval: 15s
    input_series:
      - {series: 'countersign_ready{role="relay"}', values: '1x10 _x3 1x230'}
      - {series: 'countersign_reason_seconds{code="BROKER_UNAVAILABLE"}', values: '_x8 0 15 30 45 _x230'}
      - {series: 'countersign_relay_lease_lapses_total', values: '0x10 2x230'}
      - {series: 'messaging_client_sent_messages_total{messaging_destination_name="shop-events",outcome="INDETERMINATE"}', values: '0x10 500x230'}
    alert_rule_test:
      - {eval_time: 3m, alertname: CountersignDown}
      - {eval_time: 3m, alertname: CountersignStandsStill}
      - {eval_time: 3m, alertname: CountersignLeaseLapsed}
      - {eval_time: 5m, alertname: CountersignIndeterminate}
      - {eval_time: 13m, alertname: CountersignIndeterminate}

  - name: the last relay stops
    interval: 15s
    input_series:
      - {series: 'countersign_ready{role="relay"}', values: '1x4 stale'}
    alert_rule_test:
      - eval_time: 5m
        alertname: CountersignDown
        exp_alerts:
          - exp_labels: {severity: page, code: DOWN}
            exp_annotations:
              summary: No Countersign relay is running or reachable by Prometheus
              impact: Without a relay, no events are published. They wait in PostgreSQL and none is lost.
              runbook: runbooks/DOWN.md

  - name: an outage, an old backlog, a failed event and a forgotten pause each fire
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="BROKER_UNAVAILABLE",instance="a"}', values: '0+15x480'}
      - {series: 'countersign_reason_seconds{code="BROKER_UNAVAILABLE",instance="b"}', values: '0+15x480'}
      - {series: 'countersign_reason_seconds{code="BACKLOG_AGE"}', values: '0+15x480'}
      - {series: 'countersign_outbox_oldest_age_seconds{messaging_destination_name="shop-events"}', values: '0+15x480'}
      - {series: 'countersign_reason_seconds{code="TROUBLE"}', values: '0+15x480'}
      - {series: 'countersign_reason_seconds{code="FENCED"}', values: '0+15x480'}
    alert_rule_test:
      - {eval_time: 1m, alertname: CountersignStandsStill}
      - eval_time: 2m
        alertname: CountersignStandsStill
        exp_alerts:
          - exp_labels: {severity: page, code: BROKER_UNAVAILABLE}
            exp_annotations:
              summary: 'Event delivery is stalled or degraded: BROKER_UNAVAILABLE for 2m 0s'
              impact: Publishing or a subscription is delayed. The runbook says whether it recovers automatically.
              runbook: runbooks/BROKER_UNAVAILABLE.md
      - eval_time: 2m
        alertname: CountersignBacklog
        exp_alerts:
          - exp_labels: {severity: page, code: BACKLOG_AGE}
            exp_annotations:
              summary: 'The outbox backlog exceeds a configured limit: BACKLOG_AGE'
              impact: Consumers may receive events late, and the PostgreSQL disk may fill up.
              runbook: runbooks/BACKLOG_AGE.md
      - eval_time: 2m
        alertname: CountersignTrouble
        exp_alerts:
          - exp_labels: {severity: ticket, code: TROUBLE}
            exp_annotations:
              summary: 'Events need an operator: TROUBLE'
              impact: These events stay unresolved until an operator acts. A failed event or held record also blocks later events with its key.
              runbook: runbooks/TROUBLE.md
      - {eval_time: 30m, alertname: CountersignHeldBack}
      - eval_time: 90m
        alertname: CountersignHeldBack
        exp_alerts:
          - exp_labels: {severity: ticket, code: FENCED}
            exp_annotations:
              summary: 'The outbox has been paused or frozen by an operator for 1h 30m 0s: FENCED'
              impact: FENCED means that delivery is paused and events accumulate. FROZEN means that transactions that append an event fail.
              runbook: runbooks/FENCED.md

  - name: a failing contract pages at once, and only through its own alert
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="CONTRACT_FAILING"}', values: '0+15x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: CountersignStandsStill}
      - eval_time: 15s
        alertname: CountersignContractFailing
        exp_alerts:
          - exp_labels: {severity: page, code: CONTRACT_FAILING}
            exp_annotations:
              summary: A large share of a contract's events is failing, probably after a deploy
              impact: These events and the later ones of their aggregates are not delivered until an operator acts. None is lost.
              runbook: runbooks/CONTRACT_FAILING.md

  - name: an old failed event does not page
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="BACKLOG_AGE"}', values: '0+15x480'}
      - {series: 'countersign_outbox_oldest_age_seconds{messaging_destination_name="shop-events"}', values: '0x480'}
    alert_rule_test:
      - {eval_time: 1h, alertname: CountersignBacklog}

  - name: sustained indeterminate sends and expired leases open tickets
    interval: 15s
    input_series:
      - {series: 'messaging_client_sent_messages_total{messaging_destination_name="shop-events",outcome="INDETERMINATE"}', values: '0+10x240'}
      - {series: 'countersign_relay_lease_lapses_total', values: '0+1x240'}
    alert_rule_test:
      - eval_time: 20m
        alertname: CountersignIndeterminate
        exp_alerts:
          - exp_labels: {severity: ticket, code: INDETERMINATE, messaging_destination_name: shop-events}
            exp_annotations:
              summary: Sends to shop-events repeatedly end without a result from the broker and are retried
              impact: The topic may contain duplicates. Consumers that do not deduplicate may process an event twice.
              runbook: runbooks/INDETERMINATE.md
      - eval_time: 20m
        alertname: CountersignLeaseLapsed
        exp_alerts:
          - exp_labels: {severity: ticket, code: LEASE_LAPSED}
            exp_annotations:
              summary: Relay leases on partitions are expiring repeatedly
              impact: Batches are resent, so delivery is slower and topics may contain duplicates.
              runbook: runbooks/LEASE_LAPSED.md

  - name: a job without relays fires even if another job has relays
    interval: 15s
    input_series:
      - {series: 'countersign_ready{job="shop"}', values: '1x40'}
      - {series: 'countersign_ready{job="bank"}', values: '1x4 _x36'}
      - {series: 'countersign_reason_seconds{job="shop",code="STORE_AWAY"}', values: '_x4 0+15x36'}
    alert_rule_test:
      - eval_time: 9m
        alertname: CountersignDown
        exp_alerts:
          - exp_labels: {severity: page, code: DOWN, job: bank}
            exp_annotations:
              summary: No Countersign relay is running or reachable by Prometheus
              impact: Without a relay, no events are published. They wait in PostgreSQL and none is lost.
              runbook: runbooks/DOWN.md
      - eval_time: 4m
        alertname: CountersignStandsStill
        exp_alerts:
          - exp_labels: {severity: page, code: STORE_AWAY, job: shop}
            exp_annotations:
              summary: 'Event delivery is stalled or degraded: STORE_AWAY for 3m 0s'
              impact: Publishing or a subscription is delayed. The runbook says whether it recovers automatically.
              runbook: runbooks/STORE_AWAY.md

  - name: sustained lag is summed over processes, and a burst is ignored
    interval: 1m
    input_series:
      - {series: 'countersign_consumer_lag_records{messaging_consumer_group_name="billing",instance="a"}', values: '600x15'}
      - {series: 'countersign_consumer_lag_records{messaging_consumer_group_name="billing",instance="b"}', values: '600x15'}
      - {series: 'countersign_consumer_lag_records{messaging_consumer_group_name="mail"}', values: '0x8 9000x6'}
    alert_rule_test:
      - eval_time: 12m
        alertname: CountersignConsumerLag
        exp_alerts:
          - exp_labels: {severity: ticket, code: CONSUMER_LAG, messaging_consumer_group_name: billing}
            exp_annotations:
              summary: Subscription billing is 1200 records behind
              impact: Events arrive late, and unread ones are lost when the topic's retention passes.
              runbook: runbooks/CONSUMER_LAG.md

  - name: a lag beyond the profile's limits opens a ticket after five minutes
    interval: 1m
    input_series:
      - {series: 'countersign_reason_seconds{code="CONSUMER_LAG"}', values: '0+60x8'}
    alert_rule_test:
      - {eval_time: 4m, alertname: CountersignConsumerBacklog, exp_alerts: []}
      - eval_time: 7m
        alertname: CountersignConsumerBacklog
        exp_alerts:
          - exp_labels: {severity: ticket, code: CONSUMER_LAG}
            exp_annotations:
              summary: A subscription has exceeded the backlog's limits for five minutes
              impact: Events arrive late, and unread ones are lost when the topic's retention passes.
              runbook: runbooks/CONSUMER_LAG.md

  - name: a recreated topic opens a ticket, and a waiting handover pages
    interval: 1m
    input_series:
      - {series: 'countersign_reason_seconds{code="TOPIC_RECREATED"}', values: '0+60x5'}
      - {series: 'countersign_reason_seconds{code="HANDOVER_WAITS"}', values: '0+60x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: CountersignTopicRecreated
        exp_alerts:
          - exp_labels: {severity: ticket, code: TOPIC_RECREATED}
            exp_annotations:
              summary: A consumed topic was deleted and recreated
              impact: Events that were unread in the old topic are not delivered unless they are resent.
              runbook: runbooks/TOPIC_RECREATED.md
      - eval_time: 3m
        alertname: CountersignStandsStill
        exp_alerts:
          - exp_labels: {severity: page, code: HANDOVER_WAITS}
            exp_annotations:
              summary: 'Event delivery is stalled or degraded: HANDOVER_WAITS for 3m 0s'
              impact: Publishing or a subscription is delayed. The runbook says whether it recovers automatically.
              runbook: runbooks/HANDOVER_WAITS.md

  - name: a discrepancy pages at once, and only once
    interval: 1m
    input_series:
      - {series: 'countersign_reason_seconds{code="EVENTS_MISSING"}', values: '0+60x5'}
    alert_rule_test:
      - {eval_time: 4m, alertname: CountersignStandsStill}
      - eval_time: 0m
        alertname: CountersignDiscrepancy
        exp_alerts:
          - exp_labels: {severity: page, code: EVENTS_MISSING}
            exp_annotations:
              summary: 'Reconciliation found a discrepancy: EVENTS_MISSING'
              impact: Consumers lack committed events, or have events that the database lost. This needs an operator.
              runbook: runbooks/EVENTS_MISSING.md

  - name: a data gap pages at once, a connector outage after two minutes, and a shadow opens a ticket
    interval: 1m
    input_series:
      - {series: 'countersign_reason_seconds{code="DATA_GAP_SUSPECTED"}', values: '0+60x5'}
      - {series: 'countersign_reason_seconds{code="CDC_CONNECTOR_DOWN"}', values: '0+60x5'}
      - {series: 'countersign_reason_seconds{code="CDC_SHADOW_FAILED"}', values: '0+60x5'}
    alert_rule_test:
      - {eval_time: 2m, alertname: CountersignConnector}
      - {eval_time: 4m, alertname: CountersignStandsStill}
      - eval_time: 0m
        alertname: CountersignDataGap
        exp_alerts:
          - exp_labels: {severity: page, code: DATA_GAP_SUSPECTED}
            exp_annotations:
              summary: 'The Debezium connector may have skipped events'
              impact: Consumers may lack events until a backfill resends them. They are still in the outbox.
              runbook: runbooks/DATA_GAP_SUSPECTED.md
      - eval_time: 3m
        alertname: CountersignConnector
        exp_alerts:
          - exp_labels: {severity: page, code: CDC_CONNECTOR_DOWN}
            exp_annotations:
              summary: 'The Debezium connector needs attention: CDC_CONNECTOR_DOWN'
              impact: Events may be delayed, and the replication slot may fill the database's disk.
              runbook: runbooks/CDC_CONNECTOR_DOWN.md
      - eval_time: 3m
        alertname: CountersignShadow
        exp_alerts:
          - exp_labels: {severity: ticket, code: CDC_SHADOW_FAILED}
            exp_annotations:
              summary: 'The shadow connector is failing'
              impact: The CDC rehearsal is incomplete, and its replication slot retains WAL.
              runbook: runbooks/CDC_SHADOW_FAILED.md

  - name: a database copy pages, and an unserved subscription opens a ticket
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="DATABASE_COPY"}', values: '0+15x60'}
      - {series: 'countersign_reason_seconds{code="SUBSCRIPTION_UNSERVED"}', values: '0+15x60'}
    alert_rule_test:
      - {eval_time: 15s, alertname: CountersignDatabaseCopy}
      - {eval_time: 5m, alertname: CountersignStandsStill}
      - {eval_time: 5m, alertname: CountersignSubscriptionUnserved}
      - eval_time: 1m
        alertname: CountersignDatabaseCopy
        exp_alerts:
          - exp_labels: {severity: page, code: DATABASE_COPY}
            exp_annotations:
              summary: Another copy of this database is using its consumer groups
              impact: This database neither publishes nor consumes. Its events wait in PostgreSQL.
              runbook: runbooks/DATABASE_COPY.md
      - eval_time: 11m
        alertname: CountersignSubscriptionUnserved
        exp_alerts:
          - exp_labels: {severity: ticket, code: SUBSCRIPTION_UNSERVED}
            exp_annotations:
              summary: A subscription has stored records, but no process serves it
              impact: The records are not delivered, and their payloads stay in PostgreSQL.
              runbook: runbooks/SUBSCRIPTION_UNSERVED.md

  - name: a stalled lane pages, and a stalled job opens a ticket
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="DELIVERY_STALLED"}', values: '120+15x8'}
      - {series: 'countersign_reason_seconds{code="JOB_STALLED"}', values: '600+15x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: CountersignStandsStill
        exp_alerts:
          - exp_labels: {severity: page, code: DELIVERY_STALLED}
            exp_annotations:
              summary: 'Event delivery is stalled or degraded: DELIVERY_STALLED for 3m 0s'
              impact: Publishing or a subscription is delayed. The runbook says whether it recovers automatically.
              runbook: runbooks/DELIVERY_STALLED.md
      - eval_time: 1m
        alertname: CountersignJobStalled
        exp_alerts:
          - exp_labels: {severity: ticket, code: JOB_STALLED}
            exp_annotations:
              summary: A background job has not succeeded for 11m 0s
              impact: Tables may grow, operator actions may not finish, and other problems may go unreported.
              runbook: runbooks/JOB_STALLED.md

  - name: a failing verification opens a ticket
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="VERIFICATION_PENDING"}', values: '0+15x40'}
    alert_rule_test:
      - {eval_time: 6m, alertname: CountersignStandsStill}
      - eval_time: 6m
        alertname: CountersignVerificationFailing
        exp_alerts:
          - exp_labels: {severity: ticket, code: VERIFICATION_PENDING}
            exp_annotations:
              summary: A topic cannot be compared with the outbox
              impact: Events or transactions may have been lost without being reported. Delivery continues.
              runbook: runbooks/VERIFICATION_PENDING.md

  - name: the findings of subscriptions fire one alert each, but not for a moment or a short pause
    interval: 15s
    input_series:
      - {series: 'countersign_reason_seconds{code="SUBSCRIPTION_FAILING"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="DELIVERY_RETRIED"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="DEAD_LETTER"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="SECRETS_REFUSED"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="INBOX_KEEPS_ALL"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="PAUSE_NEARS_RETENTION"}', values: '0+15x40'}
      - {series: 'countersign_reason_seconds{code="SUBSCRIPTION_PAUSED"}', values: '0+15x260'}
      - {series: 'countersign_reason_seconds{code="SUBSCRIPTION_FAILING",job="recovering"}', values: '_x7 0 15 stale'}
    promql_expr_test:
      - expr: count by (code, severity) (ALERTS{code!="DOWN",alertstate="firing"})
        eval_time: 4m
        exp_samples:
          - {labels: '{code="SUBSCRIPTION_FAILING", severity="page"}', value: 1}
          - {labels: '{code="DELIVERY_RETRIED", severity="ticket"}', value: 1}
          - {labels: '{code="DEAD_LETTER", severity="ticket"}', value: 1}
          - {labels: '{code="SECRETS_REFUSED", severity="ticket"}', value: 1}
          - {labels: '{code="INBOX_KEEPS_ALL", severity="ticket"}', value: 1}
          - {labels: '{code="PAUSE_NEARS_RETENTION", severity="ticket"}', value: 1}
      - expr: count by (code, severity) (ALERTS{code!="DOWN",alertstate="firing"})
        eval_time: 62m
        exp_samples:
          - {labels: '{code="SUBSCRIPTION_PAUSED", severity="ticket"}', value: 1}

  - name: a NATS executor that keeps rejecting its secrets raises a ticket
    interval: 15s
    input_series:
      - {series: 'countersign_nats_errors_total{code="SECRETS_REFUSED"}', values: '1+3x40'}
    promql_expr_test:
      - expr: count by (code, severity) (ALERTS{code!="DOWN",alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{code="SECRETS_REFUSED", severity="ticket"}', value: 1}

  - name: an expiring client certificate raises a ticket, unless it is short-lived and being renewed
    interval: 1m
    input_series:
      - {series: 'countersign_client_certificate_expiry_timestamp_seconds{name="13 days left"}', values: '1123200+0x60'}
      - {series: 'countersign_client_certificate_lifetime_seconds{name="13 days left"}', values: '31536000+0x60'}
      - {series: 'countersign_client_certificate_expiry_timestamp_seconds{name="15 days left"}', values: '1296000+0x60'}
      - {series: 'countersign_client_certificate_lifetime_seconds{name="15 days left"}', values: '31536000+0x60'}
      - {series: 'countersign_client_certificate_expiry_timestamp_seconds{name="renewed"}', values: '3600+0x48 6480+0x12'}
      - {series: 'countersign_client_certificate_lifetime_seconds{name="renewed"}', values: '3600+0x60'}
      - {series: 'countersign_client_certificate_expiry_timestamp_seconds{name="not renewed"}', values: '3600+0x60'}
      - {series: 'countersign_client_certificate_lifetime_seconds{name="not renewed"}', values: '3600+0x60'}
    promql_expr_test:
      - expr: count by (name, severity) (max_over_time(ALERTS{code="CERTIFICATE_EXPIRING",alertstate="firing"}[1h]))
        eval_time: 58m
        exp_samples:
          - {labels: '{name="13 days left", severity="ticket"}', value: 1}
          - {labels: '{name="not renewed", severity="ticket"}', value: 1}
