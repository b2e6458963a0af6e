# Runs the relays for one database. Apply it after the job in prepare.yaml has completed.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: countersign
  labels: {app.kubernetes.io/name: countersign}
spec:
  # The replicas share the partitions. If one fails, the other takes over within seconds.
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: countersign}
  template:
    metadata:
      labels: {app.kubernetes.io/name: countersign}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "9464"}
    spec:
      # Graceful shutdown takes at most 25 seconds.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: relay
          image: countersign
          ports: [{name: metrics, containerPort: 9464}]
          # /livez checks no dependencies, so a Kafka or PostgreSQL outage does not restart the pod.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
          # A rollout waits until the new relay is ready.
          readinessProbe:
            httpGet: {path: /readyz/relay, port: metrics}
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: profile, mountPath: /etc/countersign}
            - {name: contracts, mountPath: /etc/contracts}
            - {name: secrets, mountPath: /run/secrets/countersign}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: profile
          configMap: {name: countersign}
        # The runbooks run `contracts publish` in this pod.
        - name: contracts
          configMap: {name: countersign-contracts}
        - name: secrets
          secret: {secretName: countersign, defaultMode: 0440}
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: countersign
spec:
  maxUnavailable: 1
  # Relays that are unready during an outage must not block a node drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app.kubernetes.io/name: countersign}
