{{- define "countersign.labels" -}}
app.kubernetes.io/name: countersign
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "countersign.profile" -}}
environment = "production"
database = "secret://file/run/secrets/countersign/postgres.url"
contracts = "/etc/contracts"

{{ required "set `profile` to the [kafka] and [destinations] tables of your profile" .Values.profile }}

[metrics]
listen = "0.0.0.0:9464"
{{- if or .Values.console.enabled .Values.operatorUrlKey }}

[operators]
{{- end }}
{{- if and .Values.operatorUrlKey (not (and .Values.console.enabled (regexMatch `(?m)^\s*database\s*=` .Values.console.settings))) }}
database = "secret://file/run/secrets/countersign/{{ .Values.operatorUrlKey }}"
{{- end }}
{{- if .Values.console.enabled }}
listen = "127.0.0.1:8085"
{{ required "set `console.settings` to the issuer, keys and roles of [operators]" .Values.console.settings }}
{{- end }}
{{- end }}

{{- define "countersign.pod" -}}
serviceAccountName: {{ .Values.serviceAccountName }}
automountServiceAccountToken: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.sidecars }}
initContainers:
  {{- range . }}
  - {{ merge (dict "restartPolicy" "Always") . | toJson }}
  {{- end }}
{{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "countersign.confined" -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{/* Ends inside `volumeMounts`, so that a container can add its own. */}}
{{- define "countersign.container" -}}
image: {{ required "set `image` to your build of config/deploy/Dockerfile" .Values.image | quote }}
resources: {{ toJson .Values.resources }}
{{- with .Values.extraEnv }}
env: {{ toJson . }}
{{- end }}
{{- with .Values.extraEnvFrom }}
envFrom: {{ toJson . }}
{{- end }}
{{ include "countersign.confined" . }}
volumeMounts:
  - {name: profile, mountPath: /etc/countersign}
  - {name: contracts, mountPath: /etc/contracts}
  - {name: secrets, mountPath: /run/secrets/countersign}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "countersign.volumes" -}}
- name: contracts
  configMap: {name: {{ .Values.contracts | quote }}}
- name: secrets
  secret: {secretName: {{ .Values.secret | quote }}, defaultMode: 288}
- name: tmp
  emptyDir: {medium: Memory, sizeLimit: 16Mi}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
