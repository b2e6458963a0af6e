# One card for each capability of this build, with its guarantees, maturity and required tests.
#
# `maturity` is not-implemented or implemented-candidate. A candidate is release-eligible in a build whose versions match
# evidence.json. CI fails unless every test in `requiredScenarios` (FILE::TEST) ran and passed. Raise `cardVersion` when a
# guarantee changes, and `scenarioVersion` when the scenarios test something different. See docs/reference/evidence.md.
# `providerVersion` lists only versions that the tests run; xtask/tests/registries.rs checks this.
schemaVersion: 1

base: &card
  cardVersion: 1
  scenarioVersion: 1
  semanticContractIds: ["messaging-outbox-publish.v1"]
  providerId: "countersign"
  providerVersion: "workspace"
  maturity: "implemented-candidate"
  outcomeTaxonomyVersion: 1
  orderingProfile: "per-key-normal-path-sequence-detectable.v1"
  resourceBounds: []
  automaticPublicationAge: "three quarters of the contract's requeue-horizon"
  sameEventRequeueHorizon: "the contract's requeue-horizon"
  securityProfile: null
  topologyProfile: "external-topic-validated.v1"
  lifecycleProfile: "one process; SIGTERM drains in-flight batches"
  operatorControlProfile: null
  # These two depend on the deployment; `countersign describe --json` reports them.
  schemaSetHash: ""
  settingsDigest: ""
  evidenceTasks: ["cargo xtask test", "cargo xtask evidence"]
  requiredScenarios: []

cards:
  - <<: *card
    cardId: "messaging-outbox-publish.v1"
    cardVersion: 2
    scenarioVersion: 3
    guarantees:
      - "an event commits or rolls back with the transaction that appends it"
      - "a rejected append aborts that transaction, even if the caller ignores the error"
      - "an event is resolved only by a broker acknowledgement, a CDC proof or an operator action"
      - "unresolved events stay visible to operators"
    explicitNonGuarantees:
      - "exactly-once delivery: consumers need an inbox"
      - "that any consumer processes the event"
      - "delivery without an operator, once the broker has rejected an event or its automatic publication age has passed"
    requiredScenarios:
      - "shared-contract/clients/rust/tests/it/append.rs::a_row_and_its_event_commit_together"
      - "shared-contract/clients/rust/tests/it/append.rs::ignoring_a_rejected_append_commits_nothing"
      - "application-core/conformance/tests/it/simulation.rs::nothing_is_lost_invented_stuck_or_out_of_order"
      - "app-bootstrap/tests/it/relay/serve.rs::a_failed_event_is_reported_and_blocks_only_its_aggregate"
      - "app-bootstrap/tests/faults/chaos.rs::every_event_is_accounted_for_whatever_fails"
    runbookIds: ["TROUBLE", "TOO_OLD", "BACKLOG_AGE", "BACKLOG_BYTES", "BACKLOG_EVENTS", "BACKLOG_GROWTH", "DOWN"]
    owner: "application-core"

  - <<: *card
    cardId: "messaging-best-effort-publish.v1"
    semanticContractIds: ["messaging-best-effort-publish.v1"]
    orderingProfile: "none"
    automaticPublicationAge: "one attempt, within three times the connection timeout"
    sameEventRequeueHorizon: "none"
    lifecycleProfile: "a library in the publishing service"
    guarantees:
      - "only a valid event of an unordered contract is sent"
      - "every attempt ends with one of four outcomes, which is counted"
      - "a call fails at once when publishing is disabled"
    explicitNonGuarantees:
      - "delivery, order, storage or replay"
      - "atomicity with a database transaction"
    requiredScenarios:
      - "shared-contract/clients/best-effort/tests/it/main.rs::an_acknowledged_event_is_a_valid_envelope_and_a_rejected_one_is_not_replayed"
      - "shared-contract/clients/best-effort/tests/it/main.rs::misuse_is_an_error_and_sends_nothing"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::a_best_effort_send_to_brokers_that_hang_is_indeterminate"
    runbookIds: ["BROKER_UNAVAILABLE", "DESTINATION_MISSING", "RECORD_TOO_LARGE"]
    owner: "countersign-best-effort"

  - <<: *card
    cardId: "kafka-rdkafka-acknowledged-idempotent.v1"
    scenarioVersion: 3
    providerId: "rdkafka"
    providerVersion: "0.40"
    guarantees:
      - "the acknowledged events are always a prefix of a partition's batches"
      - "a send that was not provably rejected is indeterminate and is repeated"
    explicitNonGuarantees:
      - "a single record per event after a crash or a lost acknowledgement"
    requiredScenarios:
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::survives_leader_changes_and_cut_connections"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::recovers_from_an_outage_longer_than_every_timeout"
      - "app-bootstrap/tests/production/topics.rs::reports_quota_as_throttled"
      - "adapters/outbound/messaging-kafka/tests/it/sending.rs::sends_the_first_record_alone_and_later_batches_in_order"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::stalls_below_the_minimum_in_sync_replicas_and_recovers"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::acknowledges_nothing_that_the_follower_lacks"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::an_oversized_record_fails_alone"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::reloading_secrets_while_brokers_hang_loses_no_event"
      - "adapters/outbound/messaging-kafka/tests/it/rejections.rs::replaces_the_producer_after_a_fatal_error"
    runbookIds: ["BROKER_UNAVAILABLE", "CLIENT_CLOSED", "DEADLINE_EXCEEDED", "INDETERMINATE", "RECORD_REFUSED", "THROTTLED", "UNKNOWN_PROVIDER_FAILURE"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "nats-jetstream-acknowledged.v1"
    cardVersion: 2
    providerId: "async-nats"
    providerVersion: "0.53"
    topologyProfile: "nats-jetstream-acknowledged.v1"
    resourceBounds: ["256 unacknowledged publishes per destination, and one per aggregate"]
    guarantees:
      - "an event is delivered only when the configured stream acknowledges it"
      - "an aggregate's event is sent only after the previous one was acknowledged"
      - "the stream deduplicates a retry within its duplicate window, but not a requeue or republish"
      - "streams are never created or changed, and a rejection fails an event only if the stream still matches its binding"
    explicitNonGuarantees:
      - "a single message per event after the duplicate window"
      - "order between aggregates"
      - "that a stream survives a power failure without replicas or sync_interval: always"
      - "detection of a database copy that looks like a restart, or of a relay on another NATS cluster"
    requiredScenarios:
      - "adapters/outbound/messaging-nats/tests/it/jetstream/sending.rs::a_failed_event_is_not_overtaken_and_retries_are_deduplicated"
      - "adapters/outbound/messaging-nats/tests/it/jetstream/sending.rs::a_later_delivery_is_not_deduplicated"
      - "adapters/outbound/messaging-nats/tests/it/jetstream/streams.rs::rejects_streams_that_can_drop_acknowledged_messages"
      - "app-bootstrap/tests/it/relay/jetstream.rs::an_oversized_event_fails_alone_and_can_be_requeued"
    runbookIds: ["BROKER_UNAVAILABLE", "DEADLINE_EXCEEDED", "DESTINATION_CHANGED", "DESTINATION_MISSING", "INDETERMINATE", "RECORD_TOO_LARGE"]
    owner: "outbound-messaging-nats"

  - <<: *card
    cardId: "postgresql-event-log.v1"
    cardVersion: 2
    scenarioVersion: 2
    providerId: "postgresql"
    providerVersion: "16, 17, 18"
    topologyProfile: "postgresql-event-log.v1"
    resourceBounds: ["one unsettled batch per lane", "postgres.consumer-memory"]
    guarantees:
      - "an event enters its destination's log in the transaction that records its delivery"
      - "offsets follow the commit order of those transactions, so a reader never passes an entry that commits later"
      - "one process at a time delivers a subscription, and another takes over when its lease expires"
      - "retention keeps an event until every subscription has read it"
      - "a database that may be a copy, such as a restored dump, delivers nothing until an operator claims or detaches it"
      - "the subscriptions of a detached copy are paused until an operator unpauses them"
    explicitNonGuarantees:
      - "a second copy of an event: the outbox holds the only one"
      - "that an offset names the same event after a restore or failover that loses commits"
      - "delivery of an event that an erasure deletes before it is read"
      - "detection of a snapshot at the original's address, or of any snapshot if postgres.address is changing"
      - "that other keys continue once 10,000 records are stored behind held ones"
      - "more throughput for one subscription from more processes"
    requiredScenarios:
      - "application-core/conformance/tests/it/simulation.rs::a_log_keeps_every_event_in_order_through_failovers"
      - "adapters/outbound/persistence-postgres/tests/it/log.rs::offsets_follow_commit_order_without_gaps"
      - "app-bootstrap/tests/it/inbox/log/availability.rs::delivers_in_order_while_processes_freeze_and_die"
      - "app-bootstrap/tests/it/inbox/log/retention.rs::retention_keeps_unread_events"
      - "app-bootstrap/tests/it/inbox/log/retention.rs::an_erasure_names_each_subscription_that_loses_an_event"
      - "app-bootstrap/tests/it/inbox/log/copies.rs::a_restored_dump_posts_nothing_until_it_is_claimed"
      - "app-bootstrap/tests/it/inbox/log/copies.rs::a_snapshot_with_the_profile_of_production_posts_nothing"
      - "app-bootstrap/tests/it/inbox/log/copies.rs::detaching_pauses_the_subscriptions"
      - "app-bootstrap/tests/it/inbox/workers/mod.rs::a_failing_handler_holds_only_its_key_and_its_error_is_an_audited_read"
    evidenceTasks: ["cargo xtask test", "cargo xtask evidence", "cargo xtask matrix"]
    runbookIds: ["STORE_AWAY", "SUBSCRIPTION_PAUSED", "SUBSCRIPTION_UNSERVED", "move-to-kafka", "DATABASE_COPY"]
    owner: "outbound-persistence-postgres"

  - <<: *card
    cardId: "postgresql-polling-outbox.v2"
    cardVersion: 3
    scenarioVersion: 3
    providerId: "postgresql"
    providerVersion: "16, 17, 18"
    guarantees:
      - "a transaction of a user with the role countersign_business appends an event by calling one SQL function, unless appends are frozen"
      - "after a freeze or a change of authority, no earlier append is still uncommitted"
      - "lease expiry uses the database's clock"
    explicitNonGuarantees:
      - "atomicity across two databases"
    requiredScenarios:
      - "adapters/outbound/persistence-postgres/tests/it/append.rs::documents_have_the_golden_bytes"
      - "adapters/outbound/persistence-postgres/tests/it/gate.rs::a_freeze_waits_for_writers_of_every_level"
      - "adapters/outbound/persistence-postgres/tests/it/privileges.rs::each_role_has_only_the_privileges_it_needs"
      - "adapters/outbound/persistence-postgres/tests/it/concurrency.rs::a_lease_expires_by_the_database_clock"
      - "adapters/outbound/persistence-postgres/tests/it/concurrency.rs::overlapping_requeues_start_one_generation"
      - "adapters/outbound/persistence-postgres/tests/it/concurrency.rs::a_legal_hold_and_retention_are_serialized"
      - "adapters/outbound/persistence-postgres/tests/it/gate.rs::every_event_belongs_to_the_authority_of_its_commit"
    evidenceTasks: ["cargo xtask test", "cargo xtask evidence", "cargo xtask matrix"]
    runbookIds: ["STORE_AWAY", "STORE_REFUSED", "FROZEN", "deploy"]
    owner: "outbound-persistence-postgres"

  - <<: *card
    cardId: "postgresql-lane-windows.v1"
    cardVersion: 2
    scenarioVersion: 2
    providerId: "postgresql"
    providerVersion: "16, 17, 18"
    guarantees:
      - "one relay at a time holds the lease of a lane, which is the part of the outbox for one partition"
      - "a batch is recorded in the database before its first record is sent, or in the same transaction for a log in PostgreSQL"
    explicitNonGuarantees:
      - "that a relay stops sending as soon as its lease expires"
    resourceBounds: ["relay.batch-size"]
    requiredScenarios:
      - "app-bootstrap/tests/it/relay/serve.rs::a_killed_relay_is_replaced_within_seconds"
      - "adapters/outbound/persistence-postgres/tests/it/relay.rs::a_transaction_with_many_events_is_relayed_in_order"
      - "adapters/outbound/persistence-postgres/tests/it/concurrency.rs::a_lease_expires_by_the_database_clock"
      - "application-core/conformance/tests/it/simulation.rs::nothing_is_lost_invented_stuck_or_out_of_order"
    evidenceTasks: ["cargo xtask test", "cargo xtask evidence", "cargo xtask matrix"]
    runbookIds: ["LEASE_LAPSED", "SILENT", "FENCED"]
    owner: "outbound-persistence-postgres"

  - <<: *card
    cardId: "json-schema-envelope.v1"
    cardVersion: 2
    scenarioVersion: 2
    guarantees:
      - "the envelope is built once, and has the payload's text exactly as the application passed it"
      - "the relay validates a payload that was not prevalidated before it sends it"
    explicitNonGuarantees:
      - "that an application that supplies a schema hash has validated the payload"
      - "that the record's value has that text: Avro, Protobuf, the record format and tombstones convert it"
      - "validation of the contents of an adopted table's rows, or of plain SQL appends that cdc.unvalidated-payloads allows"
    resourceBounds: ["1048576 bytes of envelope"]
    requiredScenarios:
      - "shared-contract/clients/rust/tests/it/golden.rs::valid_appends_store_the_golden_bytes"
      - "app-bootstrap/tests/it/relay/serve.rs::a_failed_event_is_reported_and_blocks_only_its_aggregate"
      - "shared-contract/clients/rust/tests/it/golden.rs::every_invalid_append_is_refused_by_name"
      - "shared-contract/clients/rust/tests/it/golden.rs::rejects_a_schema_violation_on_the_client"
      - "shared-contract/src/bounded/tests.rs::validation_is_bounded"
      - "shared-contract/src/json.rs::rejects_json_that_parsers_could_read_differently"
      - "adapters/library/contracts/tests/it/evolution.rs::a_wider_version_is_backward_but_not_forward_compatible"
    runbookIds: ["INVALID_CONTRACT", "INVALID_PAYLOAD", "NOTHING_PUBLISHED", "RECORD_INTEGRITY"]
    owner: "library-contracts"

  - <<: *card
    cardId: "external-topic-validated.v1"
    scenarioVersion: 3
    guarantees:
      - "topics are never created or changed"
      - "a broker rejection fails an event only if the topic still matches its binding"
    explicitNonGuarantees:
      - "that a topic keeps records for as long as consumers need"
    requiredScenarios:
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::a_temporarily_lowered_size_limit_fails_no_event"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::continues_after_a_topic_is_expanded_or_recreated"
      - "app-bootstrap/tests/it/relay/outage.rs::reports_an_unavailable_broker_and_recovers"
      - "adapters/outbound/messaging-kafka/tests/it/drift.rs::never_asks_the_broker_to_create_a_topic"
      - "adapters/outbound/messaging-kafka/tests/it/drift.rs::stops_lanes_while_a_topic_setting_is_unsafe"
      - "adapters/outbound/messaging-kafka/tests/it/faults.rs::checks_provisioning_evidence_against_the_brokers"
      - "app-bootstrap/tests/it/health/durability.rs::warns_of_short_retention_and_stalls_below_a_minimum"
      - "app-bootstrap/tests/it/relay/clusters.rs::refuses_a_second_cluster_until_an_operator_accepts_it"
    runbookIds: ["DESTINATION_CHANGED", "DESTINATION_MISMATCH", "DESTINATION_MISSING", "EVIDENCE_REFUSED"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "local-plaintext.v1"
    scenarioVersion: 2
    guarantees: ["none: traffic is neither encrypted nor authenticated"]
    explicitNonGuarantees: ["confidentiality", "authentication of the broker or client"]
    requiredScenarios:
      - "adapters/outbound/messaging-kafka/tests/it/sending.rs::sends_the_first_record_alone_and_later_batches_in_order"
      - "app-bootstrap/tests/it/commands.rs::production_refuses_plaintext"
    runbookIds: ["BROKER_UNAVAILABLE"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "kafka-sasl-ssl-scram-sha-512.v1"
    scenarioVersion: 2
    securityProfile: "SASL_SSL with SCRAM-SHA-512"
    guarantees:
      - "the broker's certificate and host name are verified before credentials or records are sent"
    explicitNonGuarantees: ["certificate revocation checks"]
    requiredScenarios:
      - "adapters/outbound/messaging-kafka/tests/it/security.rs::classifies_access_failures_and_rotates_secrets_under_load"
      - "app-bootstrap/tests/production/logins.rs::delivers_over_scram_sha_512"
      - "adapters/outbound/messaging-kafka/tests/it/security.rs::refuses_a_broker_certificate_that_is_not_valid_yet"
      - "adapters/outbound/messaging-kafka/tests/it/security.rs::refuses_an_expired_broker_certificate_until_it_is_renewed"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "kafka-compression-none.v1"
    cardVersion: 2
    scenarioVersion: 2
    guarantees:
      - "batches are sent uncompressed"
    explicitNonGuarantees: ["reduced request sizes"]
    requiredScenarios:
      - "adapters/outbound/messaging-kafka/tests/it/sending.rs::sends_the_first_record_alone_and_later_batches_in_order"
      - "app-bootstrap/tests/production/topics.rs::compresses_with_each_codec"
    runbookIds: ["RECORD_TOO_LARGE"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "per-key-normal-path-sequence-detectable.v1"
    cardVersion: 4
    scenarioVersion: 4
    guarantees:
      - "after deduplication, the events of one aggregate arrive in commit order, because an append locks its aggregate"
      - "a failed event of an ordered contract blocks the later events of its ordering key, and no others"
      - "consumers can detect duplicates from the event id, and gaps if the application numbers the aggregate's events consecutively"
      - "a contract whose sequence is required rejects an append without one"
    explicitNonGuarantees:
      - "order across aggregates or topics, or for an unordered contract"
      - "commit order for an adopted table or a contract whose aggregate-lock is off, unless every writer first locks the aggregate's row"
      - "order by the application's sequences, or that they are consecutive"
      - "the original order for an event that an operator repairs or republishes"
      - "gap detection with the default sequence, which is the event's position in the outbox"
      - "that the default sequence is unique or increasing across a restore or failover that loses commits"
    requiredScenarios:
      - "app-bootstrap/tests/it/relay/append_rules.rs::rejects_appends_without_a_sequence_or_schema_hash_once_published"
      - "application-core/conformance/tests/it/simulation.rs::nothing_is_lost_invented_stuck_or_out_of_order"
      - "app-bootstrap/tests/it/relay/scale.rs::batches_a_busy_aggregate_like_many_and_serves_other_partitions"
      - "app-bootstrap/tests/it/relay/commit_order.rs::writers_that_append_before_they_update_on_kafka"
      - "app-bootstrap/tests/it/relay/commit_order.rs::writers_that_only_insert_child_rows_on_the_log"
      - "app-bootstrap/tests/it/relay/append_rules.rs::a_published_setting_turns_the_aggregates_lock_off_and_on"
      - "app-bootstrap/tests/it/relay/serve.rs::a_failed_event_is_reported_and_blocks_only_its_aggregate"
    runbookIds: ["TROUBLE", "DESTINATION_CHANGED"]
    owner: "application-core"

  - <<: *card
    cardId: "same-postgresql-transaction-resource.v1"
    guarantees: ["the application's rows, the events and the relay's state share one database"]
    explicitNonGuarantees: ["atomicity across two databases"]
    requiredScenarios:
      - "shared-contract/clients/rust/tests/it/append.rs::a_row_and_its_event_commit_together"
    runbookIds: ["STORE_AWAY"]
    owner: "outbound-persistence-postgres"

  - <<: *card
    cardId: "operator-control-none-development.v1"
    operatorControlProfile: "none"
    guarantees: ["none: for development only"]
    explicitNonGuarantees: ["any authenticated way to hold, requeue or skip"]
    runbookIds: ["TROUBLE"]
    owner: "app-bootstrap"

  - <<: *card
    cardId: "authenticated-internal-web-disposition.v1"
    cardVersion: 2
    scenarioVersion: 2
    operatorControlProfile: "authenticated internal HTTP"
    guarantees:
      - "every operator action over HTTP needs an authenticated principal with permission for the destination and tenant"
      - "an action is applied once per idempotency key and is audited"
    explicitNonGuarantees:
      - "TLS: a proxy on the same host must terminate it"
      - "a check of permissions when the CLI connects to the database: that user's credentials allow every action"
    requiredScenarios:
      - "app-bootstrap/tests/it/operator/actions.rs::diagnoses_and_resolves_oversized_events"
      - "app-bootstrap/tests/it/operator/tokens.rs::accepts_only_valid_jwts_and_audits_their_subject"
      - "adapters/inbound/operator-http/tests/it/operator/api/access.rs::names_the_missing_permission_only_to_roles_that_can_see_the_event"
      - "adapters/inbound/operator-http/tests/it/operator/api.rs::concurrent_identical_requests_apply_once_and_get_the_same_response"
    runbookIds: ["NO_TOKEN", "TOKEN_KEYS_AWAY"]
    owner: "app-bootstrap"

  - <<: *card
    cardId: "messaging-inbox-consume.v1"
    cardVersion: 2
    scenarioVersion: 3
    semanticContractIds: ["messaging-inbox-consume.v1"]
    automaticPublicationAge: null
    guarantees:
      - "at-least-once delivery to a worker, a webhook or a Rust handler, in order for each key"
      - "a record that cannot be applied is held or dead-lettered, and only an operator discards it"
      - "an event whose contract has no running worker waits, and uses up no attempt"
    explicitNonGuarantees:
      - "exactly-once effects outside the inbox transaction: a webhook, or a handler outside a transaction, can run again"
      - "that an attempt which has timed out has ended before its retry or its key's next event begins"
      - "order between replayed and live events"
      - "that a subscription validates payloads: a worker or a webhook gets another producer's record as it is"
    requiredScenarios:
      - "shared-contract/clients/consumer/tests/it/applying.rs::applies_once_in_order_before_committing_offsets"
      - "shared-contract/clients/consumer/tests/it/poison.rs::holds_a_poisoned_key_until_an_operator_acts"
      - "app-bootstrap/tests/it/inbox/subscriptions.rs::delivers_every_event_and_holds_a_rejected_one"
      - "shared-contract/clients/consumer/tests/it/poison.rs::classifies_each_kind_of_poison_record"
      - "shared-contract/clients/consumer/tests/it/replaying.rs::reprocessing_needs_a_second_approver"
      - "app-bootstrap/tests/faults/chaos.rs::every_event_is_accounted_for_whatever_fails"
      - "app-bootstrap/tests/it/inbox/workers/mod.rs::a_failing_handler_holds_only_its_key_and_its_error_is_an_audited_read"
      - "app-bootstrap/tests/it/inbox/workers/mod.rs::events_without_a_handler_wait_for_a_worker_that_has_one"
      - "app-bootstrap/tests/it/inbox/workers/faults.rs::an_event_that_crashes_a_worker_with_many_slots_is_held_and_no_other"
      - "application-core/conformance/tests/it/keyed/workers.rs::keeps_the_order_and_loses_nothing_through_restarts"
    runbookIds: ["CONSUMER_WAITS", "RECORDS_HELD", "WORKER_MISSING"]
    owner: "application-core"

  - <<: *card
    cardId: "kafka-rdkafka-consumer.v1"
    cardVersion: 2
    scenarioVersion: 4
    providerId: "rdkafka"
    providerVersion: "0.40"
    semanticContractIds: ["messaging-inbox-consume.v1"]
    automaticPublicationAge: null
    guarantees:
      - "an offset is committed only after its record was applied, deduplicated, stored or dead-lettered"
      - "a rebalance neither loses nor reorders records"
      - "an out-of-range offset is reported, not reset"
    explicitNonGuarantees:
      - "recovery of records that the topic's retention has deleted"
      - "that a rebalance waits for every attempt in flight: the partition's next owner can repeat one"
    requiredScenarios:
      - "shared-contract/clients/consumer/tests/it/applying.rs::applies_once_in_order_before_committing_offsets"
      - "shared-contract/clients/consumer/tests/it/membership.rs::a_cooperative_rebalance_loses_and_reorders_nothing"
      - "shared-contract/clients/consumer/tests/it/membership.rs::an_eager_rebalance_loses_and_reorders_nothing"
      - "shared-contract/clients/consumer/tests/it/poison.rs::deleted_offsets_stall_the_partition_and_raise_an_incident"
      - "shared-contract/clients/consumer/tests/it/applying.rs::waits_for_an_unavailable_database"
      - "shared-contract/clients/consumer/tests/it/applying.rs::a_blocked_handler_holds_its_offset_but_not_a_rebalance"
      - "app-bootstrap/tests/production/principals.rs::relay_consumer_and_dead_letters_use_separate_principals"
      - "app-bootstrap/tests/it/inbox/workers/mod.rs::another_teams_records_arrive_with_their_forwarded_headers"
      - "app-bootstrap/tests/it/inbox/workers/faults.rs::a_failover_that_loses_effects_applies_their_events_again"
    runbookIds: ["CONSUMER_WAITS", "THROTTLED"]
    owner: "inbound-messaging-kafka"

  - <<: *card
    cardId: "postgresql-inbox.v1"
    cardVersion: 2
    scenarioVersion: 2
    providerId: "postgresql"
    providerVersion: "16, 17, 18"
    semanticContractIds: ["messaging-inbox-consume.v1"]
    automaticPublicationAge: null
    guarantees:
      - "the inbox row commits in one transaction with the writes of a Rust handler, or of a worker's handler that runs in a transaction"
      - "a worker's attempt cannot commit once it has timed out, or its event was skipped"
      - "an event that has an inbox row is not applied again, unless two operators approve its reprocessing"
    explicitNonGuarantees:
      - "deduplication after the inbox's retention period"
      - "atomicity for a webhook or a handler outside a transaction, whose inbox row is written after it has succeeded"
      - "atomicity for a handler's writes through another connection"
    requiredScenarios:
      - "shared-contract/clients/consumer/tests/it/applying.rs::duplicates_have_no_effect"
      - "shared-contract/clients/consumer/tests/it/applying.rs::waits_for_an_unavailable_database"
      - "adapters/outbound/persistence-postgres/tests/it/inbox.rs::a_handler_that_ignores_an_error_commits_nothing"
      - "app-bootstrap/tests/it/inbox/workers/mod.rs::a_handler_that_overruns_cannot_commit_and_is_finally_held"
      - "app-bootstrap/tests/it/inbox/workers/requests.rs::a_handler_cannot_commit_an_event_that_was_skipped_meanwhile"
      - "app-bootstrap/tests/it/inbox/workers/requests.rs::a_request_cannot_be_finished_after_its_transaction_was_rolled_back"
      - "app-bootstrap/tests/it/inbox/workers/requests.rs::an_event_that_a_worker_applied_after_it_was_screened_is_not_offered_again"
      - "app-bootstrap/tests/it/inbox/workers/faults.rs::a_failover_that_loses_effects_applies_their_events_again"
    evidenceTasks: ["cargo xtask test", "cargo xtask evidence", "cargo xtask matrix"]
    runbookIds: ["INBOX_KEEPS_ALL", "STORE_AWAY"]
    owner: "outbound-persistence-postgres"

  - <<: *card
    cardId: "kafka-dead-letter-acknowledged.v1"
    providerId: "rdkafka"
    providerVersion: "0.40"
    orderingProfile: null
    semanticContractIds: ["messaging-inbox-consume.v1"]
    automaticPublicationAge: null
    guarantees:
      - "the source offset advances only after the dead letter is acknowledged or the record is held"
      - "a repeated dead letter keeps its identity"
    explicitNonGuarantees:
      - "order for a key after one of its records is dead-lettered"
      - "that a dead-lettered event is ever applied"
    requiredScenarios:
      - "shared-contract/clients/consumer/tests/it/poison.rs::dead_letter_id_is_stable"
      - "shared-contract/clients/consumer/tests/it/poison.rs::holds_a_record_if_the_dead_letter_topic_is_missing"
      - "shared-contract/clients/consumer/tests/it/replaying.rs::replays_dead_letters"
      - "application-core/conformance/tests/it/consume.rs::commits_past_a_dead_letter_only_after_its_acknowledgement"
    runbookIds: ["DEAD_LETTER", "RECORDS_HELD"]
    owner: "inbound-messaging-kafka"

  - <<: *card
    cardId: "kafka-sasl-ssl-plain.v1"
    scenarioVersion: 2
    securityProfile: "SASL_SSL with PLAIN"
    guarantees:
      - "the broker's certificate and host name are verified before credentials or records are sent"
    explicitNonGuarantees:
      - "certificate revocation checks"
      - "hiding the password from the broker"
    requiredScenarios:
      - "app-bootstrap/tests/production/logins.rs::delivers_over_plain"
      - "app-bootstrap/tests/production/logins.rs::preflight_names_each_rejected_login"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "library-kafka"

  - <<: *card
    cardId: "kafka-sasl-ssl-scram-sha-256.v1"
    scenarioVersion: 2
    securityProfile: "SASL_SSL with SCRAM-SHA-256"
    guarantees:
      - "the broker's certificate and host name are verified before credentials or records are sent"
    explicitNonGuarantees:
      - "certificate revocation checks"
    requiredScenarios:
      - "app-bootstrap/tests/production/logins.rs::delivers_over_scram_sha_256"
      - "app-bootstrap/tests/production/logins.rs::preflight_names_each_rejected_login"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "library-kafka"

  - <<: *card
    cardId: "kafka-sasl-ssl-oauthbearer.v1"
    scenarioVersion: 2
    securityProfile: "SASL_SSL with OAUTHBEARER"
    guarantees:
      - "the broker's certificate and host name are verified before credentials or records are sent"
      - "a rotated client secret takes effect without a restart"
    explicitNonGuarantees:
      - "certificate revocation checks"
      - "OAuth grants other than client credentials"
    requiredScenarios:
      - "app-bootstrap/tests/production/logins.rs::delivers_over_oauthbearer"
      - "app-bootstrap/tests/production/logins.rs::reloads_rotated_client_secret"
      - "app-bootstrap/tests/production/logins.rs::preflight_names_each_rejected_login"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "library-kafka"

  - <<: *card
    cardId: "kafka-sasl-ssl-aws-msk-iam.v1"
    scenarioVersion: 2
    securityProfile: "SASL_SSL with AWS_MSK_IAM"
    guarantees:
      - "the broker's certificate and host name are verified before credentials or records are sent"
      - "the login token is signed with the AWS credentials of the process"
    explicitNonGuarantees:
      - "certificate revocation checks"
      - "a test against Amazon MSK: only token signing and the OAUTHBEARER transport are tested"
    requiredScenarios:
      - "adapters/library/kafka/src/token/msk.rs::token_matches_the_aws_signer"
      - "app-bootstrap/tests/production/logins.rs::delivers_over_oauthbearer"
      - "app-bootstrap/tests/production/logins.rs::preflight_names_each_rejected_login"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "library-kafka"

  - <<: *card
    cardId: "kafka-mutual-tls.v1"
    scenarioVersion: 2
    securityProfile: "TLS with a client certificate"
    guarantees:
      - "client and broker authenticate each other by certificate"
    explicitNonGuarantees:
      - "certificate revocation checks"
    requiredScenarios:
      - "app-bootstrap/tests/production/logins.rs::delivers_over_mutual_tls"
      - "app-bootstrap/tests/production/logins.rs::preflight_names_each_rejected_login"
    runbookIds: ["AUTHENTICATION_FAILED", "TLS_FAILED", "UNAUTHORIZED", "SECRETS_REFUSED", "revoke"]
    owner: "library-kafka"

  - <<: *card
    cardId: "kafka-compression-batch.v1"
    guarantees:
      - "batches are compressed with gzip, snappy, lz4 or zstd; the records are unchanged"
    explicitNonGuarantees:
      - "that every broker and consumer supports the codec"
    requiredScenarios:
      - "app-bootstrap/tests/production/topics.rs::compresses_with_each_codec"
    runbookIds: ["RECORD_REFUSED", "RECORD_TOO_LARGE"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "external-topic-declared.v1"
    topologyProfile: "external-topic-declared.v1"
    guarantees:
      - "a declared setting is used only if the broker does not report it"
      - "a reported unsafe value is still rejected"
    explicitNonGuarantees:
      - "that declared topic settings are true: they are unverified"
    requiredScenarios:
      - "app-bootstrap/tests/production/topics.rs::declared_settings_replace_only_unreported_ones"
    runbookIds: ["DESTINATION_CHANGED"]
    owner: "library-kafka"

  - <<: *card
    cardId: "external-topic-compacted.v1"
    topologyProfile: "external-topic-compacted.v1"
    guarantees:
      - "a compacted topic and tombstone contracts are refused unless the destination allows compaction"
      - "the record key identifies the entity: its aggregate, its aggregate id, or the key in the record format"
      - "a tombstone has its entity's key and a null value, and follows the entity's earlier events"
      - "verification accepts an absent event as compacted only if a later record has its key, or its tombstone has expired"
    explicitNonGuarantees:
      - "that a consumer receives intermediate events or consecutive sequences: each event must carry the entity's whole state"
      - "that a new consumer or a replay reads more than each key's latest record"
      - "a minimum compaction lag: the topic's min.compaction.lag.ms is not checked"
      - "that a consumer sees a tombstone if it lags by more than the topic's delete.retention.ms"
    requiredScenarios:
      - "app-bootstrap/tests/it/wire/records.rs::compacted_topics_and_tombstones_need_the_opt_in"
      - "app-bootstrap/tests/it/history/verify.rs::allows_for_compaction"
      - "app-bootstrap/tests/it/history/reconciliation/limits.rs::reports_the_last_event_of_a_key_on_a_compacted_topic"
    runbookIds: ["DESTINATION_CHANGED", "INBOX_KEEPS_ALL", "RECORD_REFUSED"]
    owner: "outbound-messaging-kafka"

  - <<: *card
    cardId: "schema-registry-pinned.v1"
    cardVersion: 2
    scenarioVersion: 2
    guarantees:
      - "a subject is named after the topic, the record or both, unless its contract was created from an existing subject"
      - "only `contracts publish --register` writes to the registry, under the subject's own compatibility mode"
      - "each contract version's schema id is pinned, so appends, delivery and relay readiness do not depend on the registry's availability"
      - "the relay stalls a destination once it has seen that a subject's latest version has a rule that changes records, such as encryption"
      - "an event always has the same bytes, without generated code, and keeps its schema while a later version rolls out"
      - "production reaches the registry over TLS, and preflight checks the login and every pinned id"
      - "a subscription caches schemas by id, and waits during an outage instead of holding records"
    explicitNonGuarantees:
      - "that the subject has a compatibility mode which protects its consumers"
      - "that no event bypasses a new rule: the relay checks once a minute, and not while it cannot read the registry"
      - "that consumers can read events whose schema was permanently deleted; the relay keeps sending them"
      - "translation of schema ids: another cluster's or a replacement registry must keep them"
    requiredScenarios:
      - "app-bootstrap/tests/it/wire/registry/publishing.rs::a_confluent_consumer_of_version_1_reads_two_versions_of_each_format"
      - "app-bootstrap/tests/it/wire/registry/publishing.rs::delivers_verifies_and_resends_without_the_registry"
      - "app-bootstrap/tests/it/wire/registry/publishing.rs::names_a_wrong_login_an_unregistered_schema_and_a_shared_subject"
      - "app-bootstrap/tests/it/wire/registry/consuming.rs::waits_out_an_outage_and_holds_only_the_keys_of_bad_records"
      - "app-bootstrap/tests/it/wire/registry/consuming.rs::a_dead_letter_keeps_its_bytes_and_can_be_replayed"
      - "adapters/outbound/schema-registry/src/tests.rs::golden_bytes_never_change"
      - "adapters/outbound/schema-registry/src/tests.rs::refuses_huge_lengths_and_deep_nesting"
      - "app-bootstrap/tests/it/wire/registry/rules.rs::an_encryption_rule_stalls_its_destination_until_it_is_disabled"
    runbookIds: ["CONSUMER_WAITS", "INVALID_CONTRACT", "INVALID_PAYLOAD", "REGISTRY_RULE"]
    owner: "outbound-schema-registry"

  - <<: *card
    cardId: "postgresql-debezium-cdc.v1"
    scenarioVersion: 2
    providerId: "debezium"
    providerVersion: "3.6"
    orderingProfile: "commit-order-sequence-detectable.v1"
    automaticPublicationAge: "as long as the replication slot retains the event's WAL"
    lifecycleProfile: "one connector, slot and publication per CDC epoch"
    guarantees:
      - "the connector publishes only the events of its epoch, with the relay's key and value"
      - "an event is resolved only when a record with its id, key and hash is found in its topic"
      - "a lost slot, lost WAL or failover is reported until an audited backfill resends the missing events"
    explicitNonGuarantees:
      - "under CDC, aggregate sequence order: events are published in commit order"
      - "under CDC, continuity across a database failover, or an automatic return to polling"
    requiredScenarios:
      - "app-bootstrap/tests/debezium/cdc_shadow.rs::shadow_records_equal_the_relays_and_differences_are_reported"
      - "app-bootstrap/tests/debezium/cdc_active.rs::publishes_only_its_own_inserts_and_retention_waits_for_the_proof"
      - "app-bootstrap/tests/debezium/cdc_active.rs::rejects_setups_that_cdc_cannot_publish_faithfully"
      - "app-bootstrap/tests/debezium/cdc_active.rs::reports_drift_and_stops_instead_of_skipping_a_record"
      - "app-bootstrap/tests/debezium/cdc_gaps.rs::a_lost_slot_stays_a_gap_until_a_backfill_sends_only_the_missing_events"
      - "app-bootstrap/tests/debezium/cdc_gaps.rs::detects_an_event_that_a_running_connector_skipped"
      - "app-bootstrap/tests/debezium/cdc_gaps.rs::reports_lag_and_retained_wal_and_then_its_loss"
      - "app-bootstrap/tests/debezium/cdc_gaps.rs::a_failover_is_a_gap_even_if_the_slot_survives"
      - "app-bootstrap/tests/debezium/cdc_faults.rs::an_acl_failure_and_a_crash_before_the_offset_commit_lose_nothing"
      - "app-bootstrap/tests/debezium/cutover.rs::round_trip_with_sigkill_after_every_step_loses_nothing"
      - "app-bootstrap/tests/debezium/cutover_acls.rs::only_one_principal_may_write_and_acl_changes_do_not_freeze_appends"
    runbookIds: ["DATA_GAP_SUSPECTED", "CDC_CONNECTOR_DOWN", "CDC_LAG", "CDC_WAL_RETAINED", "CDC_DRIFT", "CDC_SHADOW_FAILED"]
    owner: "application-core"
