{{- if .Values.console.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "countersign.fullname" . }}-proxy
  labels: {{- include "countersign.labels" . | nindent 4 }}
data:
  nginx.conf: |
    daemon off;
    pid /tmp/nginx.pid;
    events {}
    http {
      # Query strings can hold sign-in codes and aggregate ids.
      log_format without_query '$remote_addr [$time_iso8601] $request_method $uri $status';
      access_log /dev/stdout without_query;
      client_body_temp_path /tmp/body;
      proxy_temp_path /tmp/proxy;
      fastcgi_temp_path /tmp/fastcgi;
      uwsgi_temp_path /tmp/uwsgi;
      scgi_temp_path /tmp/scgi;
      server {
        listen 8443 ssl;
        ssl_certificate /run/secrets/tls/tls.crt;
        ssl_certificate_key /run/secrets/tls/tls.key;
        # Tokens with many groups are long.
        large_client_header_buffers 4 64k;
        location / {
          proxy_pass http://127.0.0.1:8085;
          proxy_set_header Host $http_host;
          proxy_set_header X-Forwarded-Proto https;
          proxy_buffering off;
          proxy_buffer_size 64k;
          proxy_buffers 4 64k;
        }
      }
    }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "countersign.fullname" . }}
  labels: {{- include "countersign.labels" . | nindent 4 }}
spec:
  # Relays are unready during a Kafka outage, which is when operators need the console.
  publishNotReadyAddresses: true
  selector: {{- include "countersign.labels" . | nindent 4 }}
  ports: [{name: console, port: 443, targetPort: console, appProtocol: https}]
{{- with .Values.console.ingress }}
{{- if .host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ include "countersign.fullname" $ }}
  labels: {{- include "countersign.labels" $ | nindent 4 }}
  annotations: {{ toJson .annotations }}
spec:
  {{- with .className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls: [{hosts: [{{ quote .host }}], secretName: {{ quote $.Values.console.tlsSecret }}}]
  rules:
    - host: {{ quote .host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend: {service: {name: {{ include "countersign.fullname" $ }}, port: {name: console}}}
{{- end }}
{{- end }}
{{- end }}
