{{- if .Values.migration.enabled }}
# The job runs before the release's own ConfigMap exists or is updated, so it has a copy.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-migration
  annotations: {helm.sh/hook: "pre-install,pre-upgrade", helm.sh/hook-weight: "-1"}
data:
  countersign.toml: | {{- include "countersign.profile" . | nindent 4 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-migration
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  backoffLimit: 2
  template:
    metadata:
      labels: {{ toJson (.Values.podLabels | default dict) }}
    spec:
      {{- include "countersign.pod" . | nindent 6 }}
      {{- with omit (.Values.affinity | default dict) "podAntiAffinity" }}
      affinity: {{ toJson . }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: prepare
          args: [prepare, --database, "secret://file/run/secrets/owner/postgres.url"]
          {{- include "countersign.container" . | nindent 10 }}
            - {name: owner, mountPath: /run/secrets/owner}
      volumes:
        - name: profile
          configMap: {name: {{ .Release.Name }}-migration}
        - name: owner
          secret: {secretName: {{ .Values.migration.secret | quote }}, defaultMode: 288}
        {{- include "countersign.volumes" . | nindent 8 }}
{{- end }}
