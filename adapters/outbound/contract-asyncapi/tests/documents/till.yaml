# Asks the pricing service for a quote.
asyncapi: 3.1.0
id: urn:example:till
info: {title: Till, version: 1.0.0}
channels:
  quote:
    address: 'prices.{market}.quote'
    parameters: {market: {}}
    messages: {sku: {payload: {type: string}}}
  answer:
    address: null
    messages:
      price: {payload: {type: object, required: [cents], properties: {cents: {type: integer}}}}
operations:
  askPrice:
    action: send
    channel: {$ref: '#/channels/quote'}
    reply: {channel: {$ref: '#/channels/answer'}}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {binding: store, minimumServerVersion: 2.11.0}
  imports:
    pricing: {contract: urn:example:pricing, version: 1.0.0, path: pricing/asyncapi.yaml, sha256: ''}
  links:
    - {send: askPrice, receive: {contract: pricing, operation: onQuote}}
  tokenTypes:
    Market: {kind: enum, values: [eu, us]}
  channels:
    quote: {parameters: {market: Market}}
    answer: {parameters: {}}
  operations:
    askPrice:
      publish: {api: core, confirmation: none}
      requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 500}
