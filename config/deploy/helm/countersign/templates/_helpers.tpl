{{/* `helm upgrade --reuse-values` omits the defaults of newer values, so the templates repeat those defaults. */}}

{{- define "countersign.fullname" -}}
{{ .Values.fullnameOverride | default .Release.Name }}
{{- end }}

{{/* These are also the selectors, which must differ between two copies of the chart in one release. */}}
{{- define "countersign.labels" -}}
app.kubernetes.io/name: countersign
app.kubernetes.io/instance: {{ include "countersign.fullname" . }}
{{- end }}

{{- define "countersign.databaseUrlKey" -}}
{{ .Values.databaseUrlKey | default "postgres.url" }}
{{- end }}

{{- define "countersign.profile" -}}
{{- $databaseFolder := empty .Values.databaseUrlSecret | ternary "countersign" "database-url" -}}
{{- $operatorFolder := empty .Values.operatorUrlSecret | ternary "countersign" "operator-url" -}}
environment = {{ .Values.environment | default "production" | quote }}
database = "secret://file/run/secrets/{{ $databaseFolder }}/{{ include "countersign.databaseUrlKey" . }}"
contracts = "/etc/contracts"

{{ required "set `profile` to the tables of your profile, such as [destinations]" .Values.profile }}

[metrics]
listen = "0.0.0.0:9464"
{{- if or .Values.console.enabled .Values.operatorUrlKey }}

[operators]
{{- end }}
{{- if and .Values.operatorUrlKey (not (and .Values.console.enabled (regexMatch `(?m)^\s*database\s*=` .Values.console.settings))) }}
database = "secret://file/run/secrets/{{ $operatorFolder }}/{{ .Values.operatorUrlKey }}"
{{- end }}
{{- if .Values.console.enabled }}
listen = "127.0.0.1:8085"
{{ required "set `console.settings` to the issuer, keys and roles of [operators]" .Values.console.settings }}
{{- end }}
{{- end }}

{{- define "countersign.pod" -}}
serviceAccountName: {{ .Values.serviceAccountName }}
automountServiceAccountToken: {{ .Values.automountServiceAccountToken | default false }}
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
{{- with .Values.podSecurityContext }}
securityContext: {{ toJson . }}
{{- else }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
{{- end }}
{{- end }}

{{- define "countersign.confined" -}}
{{- with .Values.securityContext -}}
securityContext: {{ toJson . }}
{{- else -}}
securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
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
  {{- if .Values.secret }}
  - {name: secrets, mountPath: /run/secrets/countersign}
  {{- end }}
  {{- if .Values.databaseUrlSecret }}
  - {name: database-url, mountPath: /run/secrets/database-url}
  {{- end }}
  {{- if .Values.operatorUrlSecret }}
  - {name: operator-url, mountPath: /run/secrets/operator-url}
  {{- end }}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.extraVolumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "countersign.volumes" -}}
- name: contracts
  configMap: {name: {{ .Values.contracts | quote }}}
{{- with .Values.secret }}
- name: secrets
  secret: {secretName: {{ quote . }}, defaultMode: 288}
{{- end }}
{{- with .Values.databaseUrlSecret }}
{{- $key := include "countersign.databaseUrlKey" $ | quote }}
- name: database-url
  secret: {secretName: {{ quote . }}, defaultMode: 288, items: [{key: {{ $key }}, path: {{ $key }}}]}
{{- end }}
{{- with .Values.operatorUrlSecret }}
{{- $key := required "set `operatorUrlKey` to the URL's key in `operatorUrlSecret`" $.Values.operatorUrlKey | quote }}
- name: operator-url
  secret: {secretName: {{ quote . }}, defaultMode: 288, items: [{key: {{ $key }}, path: {{ $key }}}]}
{{- end }}
- name: tmp
  emptyDir: {medium: Memory, sizeLimit: 16Mi}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}
