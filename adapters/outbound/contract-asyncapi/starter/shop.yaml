# Publishes orders, and asks billing for credit checks.
# After editing any file, run `countersign bundle lock --update-imports`, then `countersign bundle check`.
asyncapi: 3.1.0
id: urn:example:shop
info: {title: Shop, version: 1.0.0}
channels:
  placed:
    address: 'orders.{region}.placed'
    parameters: {region: {}}
    messages:
      placed: {payload: {$ref: '../shared/schemas.yaml#/OrderPlaced'}}
  check:
    address: 'credit.{region}.check'
    parameters: {region: {}}
    messages:
      check: {payload: {$ref: '../shared/schemas.yaml#/CreditCheck'}}
  verdict:
    address: 'credit.{region}.verdict'
    parameters: {region: {}}
    messages:
      verdict: {payload: {$ref: '../shared/schemas.yaml#/CreditVerdict'}}
operations:
  sendPlaced: {action: send, channel: {$ref: '#/channels/placed'}}
  sendCheck: {action: send, channel: {$ref: '#/channels/check'}}
  onVerdict: {action: receive, channel: {$ref: '#/channels/verdict'}}
components:
  schemas:
    Order: {$ref: '../shared/schemas.yaml#/OrderPlaced'}
    Check: {$ref: '../shared/schemas.yaml#/CreditCheck'}
    Verdict: {$ref: '../shared/schemas.yaml#/CreditVerdict'}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {binding: default, minimumServerVersion: 2.11.0}
  imports:
    billing: {contract: urn:example:billing, version: 1.0.0, path: billing/asyncapi.yaml, sha256: ''}
  links:
    - {send: sendPlaced, receive: {contract: billing, operation: onPlaced}}
    - {send: sendCheck, receive: {contract: billing, operation: onCheck}}
    - {send: {contract: billing, operation: sendVerdict}, receive: onVerdict}
  tokenTypes:
    OperationId: {kind: token, alphabet: hex, first: any, minLength: 66, maxLength: 66, prefix: op}
    Region: {kind: enum, values: [eu, us]}
  channels:
    placed: {parameters: {region: Region}}
    check: {parameters: {region: Region}}
    verdict:
      parameters: {region: Region}
      # The subject names the peer that answered, so NATS permissions must reserve it for that peer.
      publisherIdentity: {kind: subject-permission, peerParameter: region}
  operations:
    sendPlaced: {publish: {api: jetstream, confirmation: stream-ack, stream: orders}}
    sendCheck: {publish: {api: jetstream, confirmation: stream-ack, stream: credit}}
    onVerdict: {subscribe: {api: jetstream, consumer: verdicts}}
  streams:
    orders:
      authority: contract
      # shared/streams.yaml describes the same stream to its readers; `check` compares the two.
      config:
        name: ORDERS
        subjects: [orders.*.placed]
        retention: limits
        storage: file
        num_replicas: 1
        max_age: 604800000000000 # seven days, in nanoseconds
        max_msgs: 1000000
        max_bytes: 268435456
        discard: new
        duplicate_window: 120000000000
    credit:
      authority: contract
      # max_age and duplicate_window must cover the interaction's deadline and both graces.
      config:
        name: CREDIT
        subjects: [credit.*.check]
        retention: limits
        storage: file
        num_replicas: 1
        max_age: 3600000000000 # one hour, in nanoseconds
        max_msgs: 1000000
        max_bytes: 268435456
        discard: new
        duplicate_window: 3600000000000
    verdicts:
      authority: contract
      # Results have their own stream, so that new requests cannot take the room that accepted ones need.
      config:
        name: VERDICTS
        subjects: [credit.*.verdict]
        retention: limits
        storage: file
        num_replicas: 1
        max_age: 3600000000000 # one hour, in nanoseconds
        max_msgs: 1000000
        max_bytes: 268435456
        discard: new
        duplicate_window: 3600000000000
  consumers:
    verdicts:
      stream: verdicts
      authority: contract
      config:
        durable_name: shop
        filter_subject: credit.*.verdict
        ack_policy: explicit
        deliver_policy: all
        ack_wait: 30000000000
        max_deliver: 100
        max_ack_pending: 1000
        replay_policy: instant
  adapters:
    peers: {kind: audience, version: directory.v1, description: A peer or a group of the profile}
    access: {kind: authorization, version: directory.v1, description: Every peer that is not revoked}
    verifier: {kind: result-verifier, version: accept.v1, inputSchema: '#/components/schemas/Verdict', description: Accepts every valid verdict}
    publisher: {kind: delivery, version: jetstream.v1, inputSchema: '#/components/schemas/Check', description: Publishes with a message id}
    store: {kind: state-store, version: sql.v1, description: SQLite or PostgreSQL}
  interactions:
    checkCredit:
      requestOperation: sendCheck
      receiverOperation: {contract: billing, operation: onCheck}
      resultOperation: onVerdict
      senderOperation: {contract: billing, operation: sendVerdict}
      # The arguments are the fields of `operation start --input`.
      inputs:
        operationId: {source: generated, tokenType: OperationId}
        region: {source: argument, tokenType: Region}
        order: {source: argument, schema: '#/components/schemas/Order'}
      # The source of each subject parameter and payload field of the request.
      bindings:
        subject: {region: {branch: peerId}}
        payload:
          /op: {input: operationId}
          /branch: {branch: id}
          /attempt: {branch: attempt}
          /peer: {branch: peerId}
          /fence: {branch: fence}
          /deadlineMs: {context: deadlineMs}
          /order: {input: order}
      # Asks one peer. To ask a group, use `kind: group` and dispatch `mode: independent`.
      audience:
        kind: peer
        input: region
        resolver: peers
        authorization: access
        membership: snapshot-at-admission
        includeSender: false
        offline: include
        lateJoiners: exclude
        onRevocation: cancel-open-branches
      dispatch: {mode: direct, branchKey: recipient, targetParameter: region}
      delivery:
        mode: durable-per-recipient
        state: durable
        restart: resume
        maxAttempts: 1
        retryBackoffMs: 0
        recoveryGraceMs: 600000
        settlementGraceMs: 60000
        adapter: publisher
        stateStore: store
      # Where a result names its attempt.
      correlation:
        operation: $message.payload#/op
        branch: $message.payload#/branch
        attempt: $message.payload#/attempt
        peer: $message.payload#/peer
        fence: $message.payload#/fence
        verifier: verifier
      # Succeeds if the peer approves within a minute.
      completion:
        mode: first-success
        unit: distinct-peers
        success: {field: /approved, equals: true}
        deadlineMs: 60000
        onTimeout: fail
        onImpossible: fail
        lateResults: discard
        remaining: detach
        waitFor: decision
