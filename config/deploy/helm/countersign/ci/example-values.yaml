# An installation with the console and monitoring.
image: registry.example.com/countersign:0.1
profile: |
  [kafka]
  brokers = ["kafka-1:9093", "kafka-2:9093", "kafka-3:9093"]
  username = "secret://file/run/secrets/countersign/kafka.user"
  password = "secret://file/run/secrets/countersign/kafka.password"
  ca = "secret://file/run/secrets/countersign/ca.pem"

  [destinations.shop-events]
  topic = "shop.events"
operatorUrlKey: operator.url
monitoring: {podMonitor: true, prometheusRule: true}
console:
  enabled: true
  settings: |
    issuer = "https://login.example.com"
    keys = "https://login.example.com/jwks"
    roles.on-call.permissions = ["outbox:read", "outbox:disposition"]
  ingress: {host: countersign.example.com}
