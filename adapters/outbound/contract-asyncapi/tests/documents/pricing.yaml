# Answers the till's requests for a quote.
asyncapi: 3.1.0
id: urn:example:pricing
info: {title: Pricing, version: 1.0.0}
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
  onQuote:
    action: receive
    channel: {$ref: '#/channels/quote'}
    reply: {channel: {$ref: '#/channels/answer'}}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {binding: store, minimumServerVersion: 2.11.0}
  tokenTypes:
    Market: {kind: enum, values: [eu, us]}
  channels:
    quote: {parameters: {market: Market}}
    answer: {parameters: {}}
  operations:
    onQuote: {subscribe: {api: core}}
