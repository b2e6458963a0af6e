# Which released configuration must lead to which tuple: the digest of its settings and the tuple's id.
# No configuration is released, so nothing is asserted.
schemaVersion: 1
assertions: []
