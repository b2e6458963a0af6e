# The names in values.yaml, which templates cannot read. NOTES.txt warns of any other name.
# A values.schema.json would instead refuse values that earlier releases accepted.
affinity: any
automountServiceAccountToken: any
console:
  enabled: any
  ingress: {annotations: any, className: any, host: any}
  proxyImage: any
  settings: any
  tlsSecret: any
contracts: any
databaseUrlKey: any
databaseUrlSecret: any
deploymentAnnotations: any
environment: any
extraEnv: any
extraEnvFrom: any
extraVolumeMounts: any
extraVolumes: any
fullnameOverride: any
image: any
imagePullSecrets: any
migration: {annotations: any, enabled: any, podAnnotations: any, podLabels: any, secret: any, urlKey: any}
monitoring: {labels: any, podMonitor: any, prometheusRule: any}
nodeSelector: any
operatorUrlKey: any
operatorUrlSecret: any
podAnnotations: any
podLabels: any
podSecurityContext: any
priorityClassName: any
profile: any
replicas: any
resources: any
secret: any
securityContext: any
serviceAccountName: any
sidecars: any
tolerations: any
topologySpreadConstraints: any

# A parent chart passes these to its dependencies.
enabled: any
global: any
