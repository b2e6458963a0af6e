apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "countersign.fullname" . }}
  labels: {{- include "countersign.labels" . | nindent 4 }}
data:
  countersign.toml: | {{- include "countersign.profile" . | nindent 4 }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "countersign.fullname" . }}
  labels: {{- include "countersign.labels" . | nindent 4 }}
  {{- with .Values.deploymentAnnotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "countersign.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "countersign.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        # Most profile keys are read only at startup.
        checksum/profile: {{ include "countersign.profile" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "countersign.pod" . | nindent 6 }}
      {{- with .Values.affinity }}
      affinity: {{ toJson . }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints: {{ toJson . }}
      {{- end }}
      # Graceful shutdown takes at most 25 seconds.
      terminationGracePeriodSeconds: 30
      containers:
        - name: relay
          ports: [{name: metrics, containerPort: 9464}]
          # /livez checks no dependencies, so a Kafka or PostgreSQL outage does not restart the pod.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
          readinessProbe:
            httpGet: {path: /readyz/relay, port: metrics}
          {{- include "countersign.container" . | nindent 10 }}
        {{- if .Values.console.enabled }}
        - name: proxy
          image: {{ .Values.console.proxyImage | quote }}
          command: [nginx, -c, /etc/proxy/nginx.conf, -e, stderr]
          ports: [{name: console, containerPort: 8443}]
          resources:
            requests: {cpu: 10m, memory: 16Mi}
            limits: {memory: 64Mi}
          {{- include "countersign.confined" . | nindent 10 }}
          volumeMounts:
            - {name: proxy, mountPath: /etc/proxy}
            - {name: tls, mountPath: /run/secrets/tls}
            - {name: proxy-tmp, mountPath: /tmp}
        {{- end }}
      volumes:
        - name: profile
          configMap: {name: {{ include "countersign.fullname" . }}}
        {{- include "countersign.volumes" . | nindent 8 }}
        {{- if .Values.console.enabled }}
        - name: proxy
          configMap: {name: {{ include "countersign.fullname" . }}-proxy}
        - name: tls
          secret: {secretName: {{ .Values.console.tlsSecret | quote }}, defaultMode: 288}
        - name: proxy-tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "countersign.fullname" . }}
  labels: {{- include "countersign.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # Relays that are unready during an outage must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "countersign.labels" . | nindent 6 }}
