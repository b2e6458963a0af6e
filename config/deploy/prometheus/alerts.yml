# The `code` label names the alert's runbook: runbooks/CODE.md, also served at /console/runbooks/CODE on `operators.listen`.
# Route `severity: page` to the on-call engineer; `severity: ticket` can wait for working hours. Tests: alerts.test.yml.
# The code lists of CountersignStandsStill and CountersignOtherProblem are generated from domain-core/src/severity.rs.
groups:
  - name: countersign
    rules:
      # Relays take over from each other, so this fires only when a job that had relays in the last day has none.
      - alert: CountersignDown
        expr: |
          count by (job) (last_over_time(countersign_ready[1d])) unless count by (job) (countersign_ready)
            or absent(last_over_time(countersign_ready[1d]))
        for: 1m
        labels: {severity: page, code: DOWN}
        annotations:
          summary: No Countersign relay is running or reachable by Prometheus
          impact: Without a relay, no events are published. They wait in PostgreSQL and none is lost.
          runbook: runbooks/DOWN.md

      # Every code that pages and has no rule of its own. The threshold ignores leader elections and short outages.
      - alert: CountersignStandsStill
        expr: max by (job, code) (countersign_reason_seconds{code=~"ADOPTION_QUARANTINE|ADOPTION_STALLED|ADOPTION_TRIGGER|AUTHENTICATION_FAILED|BROKER_UNAVAILABLE|CITUS_UNGUARDED|CLIENT_CLOSED|CLUSTER_CHANGED|CONSUMER_WAITS|CUTOVER_STALLED|DATABASE_READ_ONLY|DEADLINE_EXCEEDED|DELIVERY_STALLED|DESTINATION_CHANGED|DESTINATION_MISMATCH|DESTINATION_MISSING|EVIDENCE_REFUSED|HANDOVER_WAITS|INVALID_CONTRACT|INVALID_PAYLOAD|LOG_TRUNCATED|NOTHING_PUBLISHED|RECONCILIATION_STALLED|RECORD_INTEGRITY|RECORD_REFUSED|RECORD_TOO_LARGE|REGISTRY_RULE|SCHEMA_CHANGED|SCHEMA_MISSING|SILENT|STORE_AWAY|TASK_FAILED|TLS_FAILED|TOO_OLD|UNAUTHORIZED|UNKNOWN_PROVIDER_FAILURE"}) > 60
        labels: {severity: page}
        annotations:
          summary: 'Event delivery is stalled or degraded: {{ $labels.code }} for {{ $value | humanizeDuration }}'
          impact: Publishing or a subscription is delayed. The runbook says whether it recovers automatically.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # BACKLOG_AGE pages only if a pending event is old. An old failed event is covered by CountersignTrouble.
      - alert: CountersignBacklog
        expr: |
          max by (job, code) (countersign_reason_seconds{code=~"BACKLOG_EVENTS|BACKLOG_GROWTH|BACKLOG_BYTES"}) > 60
            or max by (job, code) (countersign_reason_seconds{code="BACKLOG_AGE"}) > 60
              and on (job) max by (job) (countersign_outbox_oldest_age_seconds) > 60
        labels: {severity: page}
        annotations:
          summary: 'The outbox backlog exceeds a configured limit: {{ $labels.code }}'
          impact: Consumers may receive events late, and the PostgreSQL disk may fill up.
          runbook: 'runbooks/{{ $labels.code }}.md'

      - alert: CountersignTrouble
        expr: max by (job, code) (countersign_reason_seconds{code=~"TROUBLE|RECORDS_HELD|UNVERIFIED_EVENTS"}) >= 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: 'Events need an operator: {{ $labels.code }}'
          impact: These events stay unresolved until an operator acts. A failed event or held record also blocks later events with its key.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # At least ten of a contract's recent events, and a quarter of them, have failed. That does not clear by itself.
      - alert: CountersignContractFailing
        expr: max by (job, code) (countersign_reason_seconds{code="CONTRACT_FAILING"}) >= 0
        labels: {severity: page}
        annotations:
          summary: A large share of a contract's events is failing, probably after a deploy
          impact: These events and the later ones of their aggregates are not delivered until an operator acts. None is lost.
          runbook: runbooks/CONTRACT_FAILING.md

      # The finding itself waits 15 minutes. The range bridges brief stalls, and `for` ignores the recovery after an outage.
      - alert: CountersignSubscriptionFailing
        expr: max by (job, code) (max_over_time(countersign_reason_seconds{code="SUBSCRIPTION_FAILING"}[1m])) >= 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: A large share of a subscription's deliveries is failing, probably after a deploy of its receiver
          impact: These records and the later ones of their keys wait for a retry or an operator. None is lost.
          runbook: runbooks/SUBSCRIPTION_FAILING.md

      - alert: CountersignSubscriptionRecords
        expr: max by (job, code) (max_over_time(countersign_reason_seconds{code=~"DEAD_LETTER|DELIVERY_RETRIED"}[1m])) >= 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: 'A subscription cannot apply some records: {{ $labels.code }}'
          impact: A retrying record blocks later ones with its key. A dead letter is not applied until its topic is replayed.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # A pause is deliberate, but may have been forgotten.
      - alert: CountersignSubscriptionPaused
        expr: |
          max by (job, code) (countersign_reason_seconds{code="SUBSCRIPTION_PAUSED"}) > 3600
            or max by (job, code) (countersign_reason_seconds{code="PAUSE_NEARS_RETENTION"})
        labels: {severity: ticket}
        annotations:
          summary: 'A subscription is still paused: {{ $labels.code }}'
          impact: It receives no events, and unread ones are lost when the topic's retention passes.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # The finding itself waits ten minutes.
      - alert: CountersignJobStalled
        expr: max by (job, code) (countersign_reason_seconds{code="JOB_STALLED"}) >= 0
        labels: {severity: ticket}
        annotations:
          summary: 'A background job has not succeeded for {{ $value | humanizeDuration }}'
          impact: Tables may grow, operator actions may not finish, and other problems may go unreported.
          runbook: runbooks/JOB_STALLED.md

      # A process reports this code only after an attempt has failed. The threshold allows for retries.
      - alert: CountersignVerificationFailing
        expr: max by (job, code) (countersign_reason_seconds{code="VERIFICATION_PENDING"}) > 300
        labels: {severity: ticket}
        annotations:
          summary: A topic cannot be compared with the outbox
          impact: Events or transactions may have been lost without being reported. Delivery continues.
          runbook: runbooks/VERIFICATION_PENDING.md

      # A pause or freeze is deliberate, but may have been forgotten.
      - alert: CountersignHeldBack
        expr: max by (job, code) (countersign_reason_seconds{code=~"FROZEN|FENCED"}) > 3600
        labels: {severity: ticket}
        annotations:
          summary: 'The outbox has been paused or frozen by an operator for {{ $value | humanizeDuration }}: {{ $labels.code }}'
          impact: FENCED means that delivery is paused and events accumulate. FROZEN means that transactions that append an event fail.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # The `for` duration ignores the few indeterminate sends of a broker restart.
      - alert: CountersignIndeterminate
        expr: |
          sum by (job, messaging_destination_name) (
            rate(messaging_client_sent_messages_total{outcome="INDETERMINATE"}[5m])
          ) > 0
        for: 10m
        labels: {severity: ticket, code: INDETERMINATE}
        annotations:
          summary: 'Sends to {{ $labels.messaging_destination_name }} repeatedly end without a result from the broker and are retried'
          impact: The topic may contain duplicates. Consumers that do not deduplicate may process an event twice.
          runbook: runbooks/INDETERMINATE.md

      - alert: CountersignLeaseLapsed
        expr: sum by (job) (increase(countersign_relay_lease_lapses_total[15m])) > 3
        labels: {severity: ticket, code: LEASE_LAPSED}
        annotations:
          summary: Relay leases on partitions are expiring repeatedly
          impact: Batches are resent, so delivery is slower and topics may contain duplicates.
          runbook: runbooks/LEASE_LAPSED.md

      # The threshold ignores a process that crashed during a failover.
      - alert: CountersignDatabaseCopy
        expr: max by (job, code) (countersign_reason_seconds{code="DATABASE_COPY"}) > 30
        labels: {severity: page}
        annotations:
          summary: Another copy of this database is using its consumer groups
          impact: This database neither publishes nor consumes. Its events wait in PostgreSQL.
          runbook: runbooks/DATABASE_COPY.md

      # A NATS executor has no findings, so it counts each retry of the changed values.
      - alert: CountersignSecretsRefused
        expr: |
          max by (job, code) (countersign_reason_seconds{code="SECRETS_REFUSED"})
            or sum by (job, code) (rate(countersign_nats_errors_total{code="SECRETS_REFUSED"}[2m])) > 0
        for: 3m
        labels: {severity: ticket}
        annotations:
          summary: A process has rejected changed secrets or settings, and keeps the previous ones
          impact: Delivery stops if the old credentials are revoked or the process restarts.
          runbook: runbooks/SECRETS_REFUSED.md

      # The threshold ignores a deployment.
      - alert: CountersignSubscriptionUnserved
        expr: max by (job, code) (countersign_reason_seconds{code="SUBSCRIPTION_UNSERVED"}) > 600
        labels: {severity: ticket}
        annotations:
          summary: A subscription has stored records, but no process serves it
          impact: The records are not delivered, and their payloads stay in PostgreSQL.
          runbook: runbooks/SUBSCRIPTION_UNSERVED.md

      # Consumption continues by itself; the reason is shown for one hour.
      - alert: CountersignTopicRecreated
        expr: max by (job, code) (countersign_reason_seconds{code="TOPIC_RECREATED"}) >= 0
        labels: {severity: ticket}
        annotations:
          summary: A consumed topic was deleted and recreated
          impact: Events that were unread in the old topic are not delivered unless they are resent.
          runbook: runbooks/TOPIC_RECREATED.md

      # Set the threshold above the records that the subscription receives in a few seconds.
      - alert: CountersignConsumerLag
        expr: sum by (job, messaging_consumer_group_name) (countersign_consumer_lag_records) > 1000
        for: 10m
        labels: {severity: ticket, code: CONSUMER_LAG}
        annotations:
          summary: 'Subscription {{ $labels.messaging_consumer_group_name }} is {{ $value }} records behind'
          impact: Events arrive late, and unread ones are lost when the topic's retention passes.
          runbook: runbooks/CONSUMER_LAG.md

      # The profile's [backlog] limits decide this one, so it also notices a few records that are very late.
      - alert: CountersignConsumerBacklog
        expr: max by (job, code) (countersign_reason_seconds{code="CONSUMER_LAG"}) > 300
        labels: {severity: ticket}
        annotations:
          summary: A subscription has exceeded the backlog's limits for five minutes
          impact: Events arrive late, and unread ones are lost when the topic's retention passes.
          runbook: runbooks/CONSUMER_LAG.md

      # A gap does not clear by itself, so there is nothing to wait for.
      - alert: CountersignDataGap
        expr: max by (job, code) (countersign_reason_seconds{code="DATA_GAP_SUSPECTED"}) >= 0
        labels: {severity: page}
        annotations:
          summary: The Debezium connector may have skipped events
          impact: Consumers may lack events until a backfill resends them. They are still in the outbox.
          runbook: runbooks/DATA_GAP_SUSPECTED.md

      - alert: CountersignDiscrepancy
        expr: max by (job, code) (countersign_reason_seconds{code=~"EVENTS_MISSING|UNEXPLAINED_RECORDS"}) >= 0
        labels: {severity: page}
        annotations:
          summary: 'Reconciliation found a discrepancy: {{ $labels.code }}'
          impact: Consumers lack committed events, or have events that the database lost. This needs an operator.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # The threshold ignores a rebalance and the automatic restart of a failed task.
      - alert: CountersignConnector
        expr: max by (job, code) (countersign_reason_seconds{code=~"CDC_CONNECTOR_DOWN|CDC_LAG|CDC_DRIFT|CDC_WAL_RETAINED"}) > 120
        labels: {severity: page}
        annotations:
          summary: 'The Debezium connector needs attention: {{ $labels.code }}'
          impact: Events may be delayed, and the replication slot may fill the database's disk.
          runbook: 'runbooks/{{ $labels.code }}.md'

      # A shadow connector does not affect production events.
      - alert: CountersignShadow
        expr: max by (job, code) (countersign_reason_seconds{code="CDC_SHADOW_FAILED"}) > 120
        labels: {severity: ticket}
        annotations:
          summary: The shadow connector is failing
          impact: The CDC rehearsal is incomplete, and its replication slot retains WAL.
          runbook: runbooks/CDC_SHADOW_FAILED.md

      # Fires in the last tenth of a certificate's lifetime, and at most 14 days ahead, so automatic renewal comes first.
      - alert: CountersignCertificateExpiring
        expr: min by (job, name) (countersign_client_certificate_expiry_timestamp_seconds - time() < clamp_max(countersign_client_certificate_lifetime_seconds / 10, 14 * 86400))
        for: 1m
        labels: {severity: ticket, code: CERTIFICATE_EXPIRING}
        annotations:
          summary: 'The client certificate of {{ $labels.name }} expires soon'
          impact: New connections fail once it has expired.
          runbook: runbooks/CERTIFICATE_EXPIRING.md

      # Every remaining code except the notices, including those of a later release.
      - alert: CountersignOtherProblem
        expr: max by (job, code) (countersign_reason_seconds{code!~"ADOPTION_QUARANTINE|ADOPTION_STALLED|ADOPTION_TRIGGER|AUTHENTICATION_FAILED|BACKLOG_AGE|BACKLOG_BYTES|BACKLOG_EVENTS|BACKLOG_GROWTH|BROKER_UNAVAILABLE|CDC_CONNECTOR_DOWN|CDC_DRIFT|CDC_LAG|CDC_SHADOW_FAILED|CDC_WAL_RETAINED|CERTIFICATE_EXPIRING|CITUS_UNGUARDED|CLIENT_CLOSED|CLUSTER_CHANGED|CONSUMER_LAG|CONSUMER_WAITS|CONTRACT_FAILING|CUTOVER_STALLED|DATABASE_COPY|DATABASE_READ_ONLY|DATA_GAP_SUSPECTED|DEADLINE_EXCEEDED|DEAD_LETTER|DELIVERY_RETRIED|DELIVERY_STALLED|DESTINATION_CHANGED|DESTINATION_MISMATCH|DESTINATION_MISSING|DOWN|EVENTS_MISSING|EVIDENCE_REFUSED|FENCED|FROZEN|HANDOVER_WAITS|INDETERMINATE|INVALID_CONTRACT|INVALID_PAYLOAD|JOB_STALLED|LEASE_LAPSED|LOG_TRUNCATED|NOTHING_MATCHED|NOTHING_PUBLISHED|NO_TOKEN|PAUSE_NEARS_RETENTION|RECONCILIATION_STALLED|RECORDS_HELD|RECORD_INTEGRITY|RECORD_REFUSED|RECORD_TOO_LARGE|REGISTRY_RULE|RELAY_STARTING|SCHEMA_CHANGED|SCHEMA_MISSING|SECRETS_REFUSED|SILENT|STORE_AWAY|SUBSCRIPTION_FAILING|SUBSCRIPTION_PAUSED|SUBSCRIPTION_UNSERVED|TASK_FAILED|THROTTLED|TLS_FAILED|TOO_OLD|TOPIC_NOT_DURABLE|TOPIC_RECREATED|TROUBLE|UNAUTHORIZED|UNEXPLAINED_RECORDS|UNKNOWN_PROVIDER_FAILURE|UNVERIFIED_EVENTS|VERIFICATION_PENDING"}) > 60
        labels: {severity: ticket}
        annotations:
          summary: 'A relay reports {{ $labels.code }}'
          impact: See `countersign status`. If these rules are older than the relay, update them.
          runbook: 'runbooks/{{ $labels.code }}.md'
