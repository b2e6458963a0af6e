{{- if .Values.migration.enabled }}
{{- $annotations := merge (dict) (.Values.migration.annotations | default dict) (dict "helm.sh/hook" "pre-install,pre-upgrade") }}
# The job runs before the release's own ConfigMap exists or is updated, so it has a copy.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "countersign.fullname" . }}-migration
  annotations: {{ merge (dict) $annotations (dict "helm.sh/hook-weight" "-1") | toJson }}
data:
  countersign.toml: | {{- include "countersign.profile" . | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "countersign.fullname" . }}-migration
  annotations: {{ merge (dict) $annotations (dict "helm.sh/hook-output-log-policy" "hook-failed") | toJson }}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{ merge (dict) (.Values.migration.podLabels | default dict) (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.migration.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "countersign.pod" . | nindent 6 }}
      {{- with omit (.Values.affinity | default dict) "podAntiAffinity" }}
      affinity: {{ toJson . }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: prepare
          args: [prepare, --database, "secret://file/run/secrets/owner/{{ .Values.migration.urlKey | default "postgres.url" }}"]
          {{- include "countersign.container" . | nindent 10 }}
            - {name: owner, mountPath: /run/secrets/owner}
      volumes:
        - name: profile
          configMap: {name: {{ include "countersign.fullname" . }}-migration}
        - name: owner
          secret: {secretName: {{ .Values.migration.secret | quote }}, defaultMode: 288}
        {{- include "countersign.volumes" . | nindent 8 }}
{{- end }}
