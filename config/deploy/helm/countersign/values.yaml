# The image built from config/deploy/Dockerfile, with a tag or digest. Required: no image is published.
image: ""
imagePullSecrets: []
# The name of the resources, and their app.kubernetes.io/instance label. The default is the release's name.
fullnameOverride: ""

# The replicas share the partitions. If one fails, the others take over within seconds.
replicas: 2
resources:
  requests: {cpu: 250m, memory: 256Mi}
  limits: {memory: 1Gi}
deploymentAnnotations: {}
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
# Countersign does not call the Kubernetes API, but an injected Vault agent needs the token.
automountServiceAccountToken: false
# If set, it replaces {runAsNonRoot: true, runAsUser: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}.
# The pods read their Secrets through fsGroup, so set one unless the cluster assigns it.
podSecurityContext: {}
# If set, it replaces the containers' {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}.
securityContext: {}

# The profile's `environment`. Use `development` only for a trial: it needs no TLS, and only one broker.
environment: production
# The profile's [destinations], [kafka] and other tables. Required. The chart adds the top-level keys, [metrics] and
# [operators].
profile: ""
# An existing Secret with the profile's secrets, mounted at /run/secrets/countersign. Set it to "" if you need none.
secret: countersign
# The key with the relay's database URL, and its Secret if that is not `secret`.
databaseUrlKey: postgres.url
databaseUrlSecret: ""
# The key with the URL for `operators.database`, such as operator.url, and its Secret if that is not `secret`. Without a
# key, operator commands connect as the relay's user. A `database` in console.settings takes precedence.
operatorUrlKey: ""
operatorUrlSecret: ""
# An existing ConfigMap with the files of the contracts folder.
contracts: countersign-contracts

# Before each install and upgrade, a job runs `countersign prepare`.
migration:
  enabled: true
  # An existing Secret with the URL of the schema's owner, and that URL's key. The relays do not get this Secret.
  secret: countersign-owner
  urlKey: postgres.url
  # For the job and its ConfigMap, which must be in the same phase of a deployment. They override the chart's own.
  annotations: {}
  # The job's pod does not get the top-level podAnnotations. It does get the top-level podLabels, which these override.
  podAnnotations: {}
  podLabels: {}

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
