# A team's own document, without `x-nats-contract`.
asyncapi: 3.0.0
info: {title: Library, version: 3.2.0}
servers:
  broker: {host: 'nats.example.com:4222', protocol: nats}
channels:
  lent:
    address: 'books.{branch}.lent'
    parameters:
      branch: {$ref: '#/components/parameters/branch'}
    messages:
      lent: {$ref: '#/components/messages/Lent'}
operations:
  sendLent:
    action: send
    channel: {$ref: '#/channels/lent'}
components:
  parameters:
    branch: {enum: [east, west]}
  messages:
    Lent:
      payload: {$ref: '#/components/schemas/Loan'}
  schemas:
    Isbn: {type: string}
    Loan:
      type: object
      properties:
        isbn: {$ref: '#/components/schemas/Isbn'}
