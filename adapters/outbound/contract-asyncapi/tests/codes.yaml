# A failing and a passing bundle for each code. Both are examples/plant with edits: [file, old, new]
# replaces text, [file, text] writes a file, [file, '->', target] makes a link. `both` comes first in
# either; `then` is done after the bundle was locked, and `relock` lists the files anew afterwards.
# P is the planner's document, W the worker's, C shared/crew.yaml and S shared/streams.json.

READ_SYNTAX:
  fails: [[P, 'version: 0.2.0-draft', 'version: &version 0.2.0-draft']]
  passes: [[P, 'version: 0.2.0-draft', 'version: "0.2.0-draft" # quoted']]
READ_ASYNCAPI:
  fails: [[P, 'sendNotice: {action: send', 'sendNotice: {action: publish']]
  passes: [[P, 'sendNotice: {action: send', 'sendNotice: {title: Tell all, action: send']]
READ_PROFILE:
  fails: [[P, 'minimumServerVersion: 2.11.0', 'minimumServerVersion: 2.10.29']]
  passes: [[P, 'minimumServerVersion: 2.11.0', 'minimumServerVersion: 2.12.1']]
READ_SCHEMA:
  fails: [[C, 'Site: {type: string}', 'Site: {type: array, items: [{type: string}]}']]
  passes: [[C, 'Site: {type: string}', 'Site: {type: array, items: {type: string}}']]

LOCK_PATH:
  fails: [[shared/more.yaml, '->', crew.yaml]]
  passes: [[shared/more.yaml, 'a: 1']]
LOCK_DIGEST:
  fails: {then: [[C, 'Site: {type: string}', 'Site: {type: integer}']]}
  passes: [[C, 'Site: {type: string}', 'Site: {type: integer}']]
LOCK_UNLISTED:
  fails: {then: [[notes.txt, 'A hall is a site.']]}
  passes: [[notes.txt, 'A hall is a site.']]
LOCK_PROFILE:
  fails: {then: [[profile/adapters.schema.json, '{}']], relock: true}
  passes: {then: [[profile/more.json, '{}']], relock: true}
LOCK_IDENTITY:
  both: [[watcher/asyncapi/asyncapi.yaml, WATCHER]]
  fails: [[watcher/asyncapi/asyncapi.yaml, 'urn:example:watcher', 'urn:example:worker']]
  passes: [[watcher/asyncapi/asyncapi.yaml, 'version: 1.0.0', 'version: 1.0.1']]
LOCK_CREDENTIAL:
  fails: [[notes.txt, 'See nats://planner:hunter2@nats.example.org.']]
  passes: [[notes.txt, 'See nats://nats.example.org, as planner@example.org.']]

RESOLVE_IMPORT:
  both: [[W, 'title: Worker, version: 1.0.0', 'title: Worker, version: 1.1.0']]
  fails: []
  passes: [[P, 'contract: urn:example:worker, version: 1.0.0', 'contract: urn:example:worker, version: 1.1.0']]
RESOLVE_CYCLE:
  fails: [[W, '  tokenTypes:', "  imports: {planner: {contract: urn:example:planner, version: 1.0.0, path: planner/asyncapi/asyncapi.yaml, sha256: '0000000000000000000000000000000000000000000000000000000000000000'}}\n  tokenTypes:"]]
  passes:
    - [watcher/asyncapi/asyncapi.yaml, WATCHER]
    - [watcher/asyncapi/asyncapi.yaml, '  channels:', "  imports: {worker: {contract: urn:example:worker, version: 1.0.0, path: worker/asyncapi/asyncapi.yaml, sha256: '0000000000000000000000000000000000000000000000000000000000000001'}}\n  channels:"]
RESOLVE_REFERENCE:
  fails: [[P, '../../shared/crew.yaml#/Ask', '../../worker/asyncapi/asyncapi.yaml#/components/schemas/Ask']]
  passes: [[P, '../../shared/crew.yaml#/Ask', './../../shared/crew.yaml#/Ask']]
RESOLVE_NAME:
  both: [[P, 'ask: {parameters: {peer: Peer}}', 'ask: {parameters: {peer: Member}}']]
  fails: []
  passes: [[P, '    Op: {kind', "    Member: {kind: token, alphabet: lower, first: letter, minLength: 1, maxLength: 20, prefix: ''}\n    Op: {kind"], [P, 'minLength: 1, ', 'minLength: 2, ']]

TOKEN_DOMAIN:
  fails: [[P, '    Op: {kind', "    Team: {kind: enum, values: [north, south, north]}\n    Op: {kind"]]
  passes: [[P, '    Op: {kind', "    Team: {kind: enum, values: [north, south]}\n    Op: {kind"]]

CHANNEL_PARAMETERS:
  fails: [[P, 'crew.{peer}.ask', 'crew.p-{peer}.ask']]
  passes: [[P, "'crew.{peer}.ask', parameters: {peer: {}}", "'crew.{peer}.ask', parameters: {peer: {description: Who is asked}}"]]
CHANNEL_ADDRESS:
  fails: [[P, 'address: sites.inspected', 'address: sites.höfe']]
  passes: [[P, 'address: sites.inspected', 'address: sites.Hoefe_1']]
CHANNEL_OVERLAP:
  both:
    - [P, "operations:\n  sendAsk", "  site: {address: 'sites.{name}', parameters: {name: {}}, messages: {}}\noperations:\n  sendAsk"]
    - [P, '    notice: {parameters: {}}', "    notice: {parameters: {}}\n    site: {parameters: {name: Peer}}"]
  fails: []
  passes: [[P, "'sites.{name}'", "'halls.{name}'"]]
CHANNEL_FOREIGN:
  both: [[watcher/asyncapi/asyncapi.yaml, WATCHER]]
  fails: [[watcher/asyncapi/asyncapi.yaml, halls.seen, sites.inspected]]
  passes: [[watcher/asyncapi/asyncapi.yaml, halls.seen, sites.seen]]
CHANNEL_FILTER:
  fails: [[P, 'notice: {parameters: {}}', "notice: {parameters: {}, filters: {all: 'sites.*.north'}}"]]
  passes: [[P, 'notice: {parameters: {}}', "notice: {parameters: {}, filters: {all: 'sites.>'}}"]]

LINK_DIRECTION:
  fails: [[P, '  tokenTypes:', "    - {send: onAnswer, receive: {contract: worker, operation: sendAnswer}}\n  tokenTypes:"]]
  passes: [[P, '  tokenTypes:', "    - {receive: onAnswer, send: {contract: worker, operation: sendAnswer}}\n  tokenTypes:"]]
LINK_SUBJECTS:
  both: [[P, '    Op: {kind', "    Member: {kind: token, alphabet: lower, first: letter, minLength: 2, maxLength: 30, prefix: ''}\n    Op: {kind"], [P, 'ask: {parameters: {peer: Peer}}', 'ask: {parameters: {peer: Member}}']]
  fails: []
  passes: [[P, 'maxLength: 30', 'maxLength: 20']]
LINK_PAYLOAD:
  fails: [[W, 'shared/crew.yaml#/Ask', 'shared/crew.yaml#/Answer']]
  passes: [[W, "Answer: {$ref: '../../shared/crew.yaml#/Answer'}", "Answer: {description: Yes or no, required: [approved, op, branch, attempt, peer, fence], type: object, additionalProperties: false, properties: {op: {type: string}, branch: {type: string}, attempt: {type: integer}, peer: {type: string}, fence: {type: integer}, approved: {title: Yes, type: boolean}}}"]]
LINK_UNPROVED:
  fails: [[C, 'Site: {type: string}', "Site: {type: object, properties: {inside: {$ref: '#/Site'}}}"]]
  passes: [[C, 'Site: {type: string}', "Site: {type: object, properties: {inside: {type: string}}}"]]
LINK_REPLY:
  both: [[P, 'sendAsk: {action: send, ', "sendAsk: {action: send, reply: {channel: {$ref: '#/channels/answer'}}, "]]
  fails: []
  passes: [[W, 'onAsk: {action: receive, ', "onAsk: {action: receive, reply: {channel: {$ref: '#/channels/answer'}}, "]]

OPERATION_COVERAGE:
  fails: [[P, 'sendNotice: {publish: {api: core, confirmation: none}}', 'sendNotice: {subscribe: {api: core}}']]
  passes:
    - [P, "components:\n", "  readNotice: {action: receive, channel: {$ref: '#/channels/notice'}}\ncomponents:\n"]
    - [P, '    sendNotice: {publish', "    readNotice: {subscribe: {api: core}}\n    sendNotice: {publish"]
OPERATION_REPLY:
  both: [[P, 'sendNotice: {publish: {api: core, confirmation: none}}', 'sendNotice: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 500}}']]
  fails: []
  passes:
    - [P, "sendNotice: {action: send, ", "sendNotice: {action: send, reply: {channel: {$ref: '#/channels/seen'}}, "]
    - [P, "operations:\n  sendAsk", "  seen: {address: null, messages: {seen: {payload: {type: boolean}}}}\noperations:\n  sendAsk"]
    - [P, '    notice: {parameters: {}}', "    notice: {parameters: {}}\n    seen: {parameters: {}}"]
OPERATION_QUEUE:
  both: [[watcher/asyncapi/asyncapi.yaml, WATCHER]]
  fails: [[P, 'onAnswer: {action: receive, ', 'onAnswer: {action: receive, bindings: {nats: {queue: planners, bindingVersion: 0.1.0}}, ']]
  passes: [[watcher/asyncapi/asyncapi.yaml, 'action: receive, ', 'action: receive, bindings: {nats: {queue: watchers, bindingVersion: 0.1.0}}, ']]
OPERATION_STREAM:
  fails: [[P, 'subjects: [crew.*.*]', 'subjects: [crew.*.answer, crew.north.*]']]
  passes: [[P, 'subjects: [crew.*.*]', 'subjects: [crew.>]'], [S, 'crew.*.*', 'crew.>']]

NATIVE_CONFIG:
  fails: [[P, 'max_ack_pending: 1000', 'max_ack_pending: 0']]
  passes: [[P, 'max_ack_pending: 1000', 'max_ack_pending: 1']]
NATIVE_WINDOW:
  both: [[S, '"duplicate_window": 3600000000000', '"duplicate_window": 3000000000000']]
  fails: [[P, 'duplicate_window: 3600000000000', 'duplicate_window: 3600000000001']]
  passes: [[P, 'duplicate_window: 3600000000000', 'duplicate_window: 3000000000000']]
NATIVE_SUBJECTS:
  both:
    - [P, '  consumers:', "    sites: {authority: contract, config: {name: SITES, subjects: [sites.>], retention: interest, storage: memory, num_replicas: 1, max_age: 1000000000, max_msgs: 1, max_bytes: 1, discard: old, duplicate_window: 100000000}}\n  consumers:"]
    - [P, 'sendNotice: {publish: {api: core, confirmation: none}}', 'sendNotice: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 500}}']
    - [P, "sendNotice: {action: send, ", "sendNotice: {action: send, reply: {channel: {$ref: '#/channels/seen'}}, "]
    - [P, "operations:\n  sendAsk", "  seen: {address: null, messages: {seen: {payload: {type: boolean}}}}\noperations:\n  sendAsk"]
    - [P, '    notice: {parameters: {}}', "    notice: {parameters: {}}\n    seen: {parameters: {}}"]
  fails: [[P, 'subjects: [sites.>]', "subjects: [sites.>, crew.north.>]"]]
  passes: [[P, 'subjects: [sites.>]', 'subjects: [halls.>]']]
NATIVE_FILTER:
  fails: [[P, 'filter_subject: crew.*.answer', 'filter_subject: crew.*.>']]
  passes: [[P, 'filter_subject: crew.*.answer', 'filter_subject: crew.*.*']]
NATIVE_AUTHORITY:
  both: [[S, '"max_msgs": 100000', '"max_msgs": 200000']]
  fails: []
  passes: [[P, 'max_msgs: 100000', 'max_msgs: 200000']]

INTERACTION_OPERATIONS:
  fails: [[P, "      senderOperation: {contract: worker, operation: sendAnswer}\n", '']]
  passes: [[P, 'sendAsk: {action: send, ', "sendAsk: {action: send, messages: [{$ref: '#/channels/ask/messages/ask'}], "]]
INTERACTION_INPUT:
  fails: [[P, 'crew: {source: argument', 'crew: {source: generated']]
  passes: [[P, 'crew: {source: argument', 'shift: {source: argument, tokenType: Peer}, crew: {source: argument']]
INTERACTION_AUDIENCE:
  fails: [[P, 'input: crew, resolver', 'resolver']]
  passes: [[P, 'input: crew, resolver', 'input: crew, scopeInput: site, resolver']]
INTERACTION_DISPATCH:
  fails: [[P, 'mode: independent', 'mode: direct']]
  passes: [[P, 'mode: independent', 'mode: direct'], [P, 'kind: group', 'kind: peer']]
INTERACTION_DELIVERY:
  fails: [[P, 'restart: resume', 'restart: fail-unknown']]
  passes: [[P, 'retryBackoffMs: 0', 'retryBackoffMs: 500']]
INTERACTION_OWNERSHIP:
  both: [[P, 'maxAttempts: 1', 'maxAttempts: 3']]
  fails: []
  passes: [[P, 'adapter: outbox, ', 'adapter: outbox, ownership: {adapter: claims, leaseMs: 30000, renewEveryMs: 14999, onLoss: retry}, '], [P, "    store: {kind", "    claims: {kind: ownership, version: pulling.v1, description: Held while a peer pulls}\n    store: {kind"]]
INTERACTION_RETENTION:
  fails: [[P, 'recoveryGraceMs: 600000', 'recoveryGraceMs: 1740001']]
  passes: [[P, 'recoveryGraceMs: 600000', 'recoveryGraceMs: 1740000']]
INTERACTION_CORRELATION:
  fails: [[P, ', verifier: check', '']]
  passes: [[P, 'ask: {parameters: {peer: Peer}}', 'ask: {parameters: {peer: Peer}, publisherIdentity: {kind: subject-permission, peerParameter: peer}}']]

BINDING_MISSING:
  fails: [[P, ', /site: {input: site}', '']]
  passes: [[P, '/site: {input: site}', '/site: {literal: hall 7}']]
BINDING_OVERLAP:
  fails: [[P, '/site: {input: site}', '/site: {input: site}, /site/hall: {literal: 7}']]
  passes: [[C, 'Site: {type: string}', 'Site: {type: object, additionalProperties: false, required: [hall], properties: {hall: {type: integer}}}'], [P, '/site: {input: site}', '/site/hall: {literal: 7}']]
BINDING_CORRELATION:
  fails: [[P, '/peer: {branch: peerId}', '/peer: {branch: id}']]
  passes: [[P, '/op: {input: operationId}', '/op: {context: operationId}']]
BINDING_TYPE:
  fails: [[P, '/site: {input: site}', '/site: {context: nowMs}']]
  passes: [[P, '/site: {input: site}', '/site: {context: systemId}']]
BINDING_COMPOSED:
  both: [[P, '/site: {input: site}', '/site/hall: {literal: 7}']]
  fails: [[C, 'Site: {type: string}', 'Site: {type: object, required: [hall], properties: {hall: {type: integer}}}']]
  passes: [[C, 'Site: {type: string}', 'Site: {type: object, additionalProperties: false, required: [hall], properties: {hall: {type: integer}}}']]
BINDING_UNPROVED:
  both: [[P, '/site: {input: site}', '/site: {branch: peerId}']]
  fails: [[C, 'Site: {type: string}', 'Site: {type: string, minLength: 2}']]
  passes: [[C, 'Site: {type: string}', 'Site: {type: string, minLength: 1}']]

COMPLETION_MODE:
  fails: [[P, 'mode: quorum', 'mode: all-successful']]
  passes: [[P, 'mode: quorum', 'mode: all-successful'], [P, 'quorum: {fraction: {numerator: 2, denominator: 3}}, ', '']]
COMPLETION_THRESHOLD:
  fails: [[P, 'numerator: 2', 'numerator: 4']]
  passes: [[P, 'numerator: 2', 'numerator: 3']]
COMPLETION_SUCCESS:
  fails: [[P, 'equals: true', "equals: 'yes'"]]
  passes: [[P, 'equals: true', 'equals: false']]
COMPLETION_CANCEL:
  both:
    - [P, 'remaining: detach', 'remaining: cooperative, cancelOperation: sendStop, cancelResultOperation: onStopped, cancelTimeoutMs: 5000']
    - [P, "operations:\n  sendAsk", "  stop: {address: 'stop.{peer}', parameters: {peer: {}}, messages: {stop: {payload: {$ref: '../../profile/cancellation.schema.json#/$defs/CancelRequest'}}}}\n  stopped: {address: 'stopped.{peer}', parameters: {peer: {}}, messages: {stopped: {payload: {$ref: '../../profile/cancellation.schema.json#/$defs/CancelResult'}}}}\noperations:\n  sendStop: {action: send, channel: {$ref: '#/channels/stop'}}\n  onStopped: {action: receive, channel: {$ref: '#/channels/stopped'}}\n  sendAsk"]
    - [P, '    notice: {parameters: {}}', "    notice: {parameters: {}}\n    stop: {parameters: {peer: Peer}}\n    stopped: {parameters: {peer: Peer}}"]
    - [P, '    sendNotice: {publish', "    sendStop: {publish: {api: core, confirmation: none}}\n    onStopped: {subscribe: {api: core}}\n    sendNotice: {publish"]
  fails: [[P, '$defs/CancelResult', '$defs/CancelRequest']]
  passes: []

PIPELINE_STEP:
  fails: [[P, '{interaction: inspect, bindings: {subject: {}, payload: {}}}', '{interaction: inspect, bindings: {subject: {}, payload: {/site: {literal: hall 7}}}}']]
  passes:
    - [P, '{operation: sendNotice, ', '{operation: sendNotice, inputAdapter: halve, ']
    - [P, "    store: {kind", "    halve: {kind: transform, version: halve.v1, inputSchema: '#/components/schemas/Verdict', outputSchema: '#/components/schemas/Verdict', description: Halves}\n    store: {kind"]
PIPELINE_TYPE:
  fails: [[P, '/approvals: {stageInput: /approvals}', '/approvals: {context: systemId}']]
  passes: [[P, '/approvals: {stageInput: /approvals}', '/approvals: {context: nowMs}']]
PIPELINE_OUTPUT_UNSUPPORTED:
  both: [[P, "      aggregation: count\n", '']]
  fails: []
  passes: [[P, '/approvals: {stageInput: /approvals}', '/approvals: {literal: 2}']]

WORKFLOW_DOCUMENT:
  both: [[P, '  pipelines:', WORKFLOW], [P, "    store: {kind", "    runner: {kind: workflow, version: runner.v1, inputSchema: '#/components/schemas/Site', outputSchema: '#/components/schemas/Verdict', description: Runs it}\n    store: {kind"]]
  fails: [[shifts.yaml, "document: {dsl: 1.0.3, namespace: plant, name: shifts, version: 1.0.0}\ndo: [{ask: {call: 'inspect:1.0.0@default', until: evening}}]\n"]]
  passes: [[shifts.yaml, "document: {dsl: 1.0.3, namespace: plant, name: shifts, version: 1.0.0}\ndo: [{ask: {call: 'inspect:1.0.0@default', with: {crew: north, site: hall 7}}}]\n"]]
WORKFLOW_CALL:
  both: [[P, '  pipelines:', WORKFLOW], [P, "    store: {kind", "    runner: {kind: workflow, version: runner.v1, inputSchema: '#/components/schemas/Site', outputSchema: '#/components/schemas/Verdict', description: Runs it}\n    store: {kind"]]
  fails: [[shifts.yaml, "document: {dsl: 1.0.3, namespace: plant, name: shifts, version: 1.0.0}\ndo: [{ask: {call: 'inspect:1.0.0@default', with: {crew: north}}}]\n"]]
  passes: [[shifts.yaml, "document: {dsl: 1.0.3, namespace: plant, name: shifts, version: 1.0.0}\ninput: {schema: {document: {type: string}}}\ndo: [{ask: {call: 'inspect:1.0.0@default', with: {crew: north, site: hall 7}}}]\n"]]

GENERATE_NAME:
  fails: [[P, '    Op: {kind', "    peer: {kind: enum, values: [north, south]}\n    Op: {kind"]]
  passes: [[P, '    Op: {kind', "    peers: {kind: enum, values: [north, south]}\n    Op: {kind"]]
