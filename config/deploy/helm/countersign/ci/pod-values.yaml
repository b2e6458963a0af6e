# Settings for the pods, to combine with example-values.yaml.
podLabels: {team: shop}
priorityClassName: platform
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/arch, operator: In, values: [amd64]}]}]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {app.kubernetes.io/name: countersign}}
topologySpreadConstraints:
  - maxSkew: 1
    topologyKey: topology.kubernetes.io/zone
    whenUnsatisfiable: ScheduleAnyway
    labelSelector: {matchLabels: {app.kubernetes.io/name: countersign}}
extraEnv: [{name: HTTPS_PROXY, value: "http://proxy.example.com:3128"}]
extraEnvFrom: [{configMapRef: {name: tracing}}]
extraVolumes: [{name: sockets, emptyDir: {}}]
extraVolumeMounts: [{name: sockets, mountPath: /sockets}]
sidecars:
  - name: database-proxy
    image: registry.example.com/database-proxy:2
    volumeMounts: [{name: sockets, mountPath: /sockets}]
