# Reads orders from the stream that the shop owns, and answers the credit checks of one region.
asyncapi: 3.1.0
id: urn:example:billing
info: {title: Billing, version: 1.0.0}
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
  onPlaced: {action: receive, channel: {$ref: '#/channels/placed'}}
  onCheck: {action: receive, channel: {$ref: '#/channels/check'}}
  sendVerdict: {action: send, channel: {$ref: '#/channels/verdict'}}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {binding: default, minimumServerVersion: 2.11.0}
  tokenTypes:
    Region: {kind: enum, values: [eu, us]}
  channels:
    placed: {parameters: {region: Region}}
    check: {parameters: {region: Region}}
    verdict: {parameters: {region: Region}}
  operations:
    onPlaced: {subscribe: {api: jetstream, consumer: billing}}
    onCheck: {subscribe: {api: jetstream, consumer: checks}}
    sendVerdict: {publish: {api: jetstream, confirmation: stream-ack, stream: verdicts}}
  streams:
    orders:
      authority: external
      artifact: {path: shared/streams.yaml, sha256: ''}
      pointer: /ORDERS
    credit:
      authority: external
      artifact: {path: shared/streams.yaml, sha256: ''}
      pointer: /CREDIT
    verdicts:
      authority: external
      artifact: {path: shared/streams.yaml, sha256: ''}
      pointer: /VERDICTS
  consumers:
    billing:
      stream: orders
      authority: contract
      config:
        durable_name: billing
        filter_subject: orders.*.placed
        ack_policy: explicit
        deliver_policy: all
        ack_wait: 30000000000
        max_deliver: 100
        max_ack_pending: 1000
        replay_policy: instant
    # One consumer for each region.
    checks:
      stream: credit
      authority: contract
      config:
        durable_name: 'billing-{region}'
        filter_subject: 'credit.{region}.check'
        ack_policy: explicit
        deliver_policy: all
        ack_wait: 30000000000
        max_deliver: 100
        max_ack_pending: 1000
        replay_policy: instant
