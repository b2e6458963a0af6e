# Settings for Istio, Vault, Argo CD and another user id, to combine with one of the examples.
podSecurityContext: {runAsNonRoot: true, runAsUser: 1000680000, fsGroup: 1000680000, seccompProfile: {type: RuntimeDefault}}
automountServiceAccountToken: true
deploymentAnnotations: {argocd.argoproj.io/sync-wave: "2"}
migration:
  annotations: {argocd.argoproj.io/hook: Sync, argocd.argoproj.io/sync-wave: "1"}
  podLabels: {sidecar.istio.io/inject: "true"}
  podAnnotations:
    sidecar.istio.io/nativeSidecar: "true"
    vault.hashicorp.com/agent-pre-populate-only: "true"
