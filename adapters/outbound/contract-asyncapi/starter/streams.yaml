ORDERS:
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
CREDIT:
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
VERDICTS:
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
