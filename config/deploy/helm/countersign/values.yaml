# The image built from config/deploy/Dockerfile, with a tag or digest. Required: no image is published.
image: ""
imagePullSecrets: []

# The replicas share the partitions. If one fails, the others take over within seconds.
replicas: 2
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}
podAnnotations: {}
topologySpreadConstraints: []

# These apply to the relays and to the migration job.
podLabels: {}
nodeSelector: {}
tolerations: []
# The job does not get podAntiAffinity. Select the relays by app.kubernetes.io/name, because a rule on podLabels repels the job too.
affinity: {}
priorityClassName: ""
# For example HTTPS_PROXY or OTEL_EXPORTER_OTLP_ENDPOINT.
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# Containers such as the Cloud SQL Auth Proxy. They run as native sidecars (Kubernetes 1.29 or later), which stop with the job.
# Give each a startupProbe, so that it is ready before Countersign starts.
sidecars: []
# For a cloud identity, such as the IAM role of an MSK client.
serviceAccountName: default

# The profile's [kafka], [destinations] and other tables. Required. The chart adds the top-level keys, [metrics] and
# [operators].
profile: ""
# An existing Secret with the key postgres.url and the profile's other secrets, mounted at /run/secrets/countersign.
secret: countersign
# The key in that Secret with the URL for `operators.database`, such as operator.url. Without it, operator commands
# connect as the relay's user. A `database` in console.settings takes precedence.
operatorUrlKey: ""
# An existing ConfigMap with the files of the contracts folder.
contracts: countersign-contracts

# Before each install and upgrade, a job runs `countersign prepare`.
migration:
  enabled: true
  # An existing Secret whose postgres.url is the schema owner's. The relays do not get it.
  secret: countersign-owner

monitoring:
  # These two need the Prometheus Operator. Without it, scrape the port `metrics` and load alerts.yml yourself.
  podMonitor: false
  prometheusRule: false
  # The labels by which your Prometheus selects them.
  labels: {}

# The operator API and the console listen on loopback. A proxy in each pod adds TLS.
console:
  enabled: false
  # The body of the profile's [operators] table, without `listen`: issuer, keys and roles. Required.
  settings: ""
  # An existing Secret of type kubernetes.io/tls. Restart the pods after its certificate is renewed.
  tlsSecret: countersign-tls
  proxyImage: nginxinc/nginx-unprivileged:1.28-alpine
  ingress:
    # Creates an Ingress for this host name.
    host: ""
    className: ""
    # The backend speaks HTTPS. Other controllers have their own annotation for that.
    annotations: {nginx.ingress.kubernetes.io/backend-protocol: HTTPS}
