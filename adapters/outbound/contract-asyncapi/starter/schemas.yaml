OrderPlaced:
  type: object
  additionalProperties: false
  required: [orderId, totalCents]
  properties:
    orderId: {type: string, maxLength: 64}
    totalCents: {type: integer, minimum: 0}
# A result repeats the first five fields of its request, which identify the attempt.
CreditCheck:
  type: object
  additionalProperties: false
  required: [op, branch, attempt, peer, fence, deadlineMs, order]
  properties:
    op: {type: string}
    branch: {type: string}
    attempt: {type: integer}
    peer: {type: string}
    fence: {type: integer}
    deadlineMs: {type: integer} # since 1970; a later result does not count
    order: {$ref: '#/OrderPlaced'}
CreditVerdict:
  type: object
  additionalProperties: false
  required: [op, branch, attempt, peer, fence, approved]
  properties:
    op: {type: string}
    branch: {type: string}
    attempt: {type: integer}
    peer: {type: string}
    fence: {type: integer}
    approved: {type: boolean}
