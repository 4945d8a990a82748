# docs/operate/KUBERNETES.md explains how to install and operate the chart.

image:
  # Required: no image is hosted, so push one to your own registry.
  repository: ""
  # Default: the chart's appVersion.
  tag: ""
  # sha256:…; takes precedence over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# StatefulSet, or DaemonSet for one node on each machine.
kind: StatefulSet
# StatefulSet only. Drain a node before you scale down.
replicas: 3

mesh:
  # The name of a new mesh that the pods found. If empty, they join the mesh of the ticket.
  found: ""
  # DaemonSet only: the Kubernetes node whose pod founds the mesh. In a StatefulSet, pod 0 does.
  founder: ""
  # --zone
  zone: ""
  # --label, such as {tier: cloud}
  labels: {}
  # --peer: members outside the cluster, as NODEID@HOST:PORT
  peers: []

# The Secret with the ticket. You create it; pods that are not members yet wait for it.
ticket:
  # Default: the name of the StatefulSet or DaemonSet, followed by -ticket.
  secretName: ""
  key: ticket

# The volume with a node's keys and data.
persistence:
  # If false, a pod loses its identity and data whenever it is replaced, and joins again with the ticket.
  enabled: true
  # StatefulSet only; an upgrade cannot change these two. The file system must support Unix owners, modes and sockets.
  size: 10Gi
  storageClass: ""
  # DaemonSet only: a directory that exists on every machine and belongs to the pod's user.
  hostPath: ""

# The first of four ports: HTTP, mesh (UDP and TCP), dashboard (on loopback) and HTTPS.
port: 8080
# Use the machine's addresses, so that nodes outside the cluster can dial the pods.
hostNetwork: false
clusterDomain: cluster.local

# The Service for requests to the mesh's workloads.
service:
  type: ClusterIP
  httpPort: 80
  httpsPort: 443
  # Local preserves the client's address, for the types NodePort and LoadBalancer.
  externalTrafficPolicy: ""
  annotations: {}

tls:
  # A Secret of type kubernetes.io/tls. Enables HTTPS; a renewed certificate needs no restart.
  secretName: ""
  # Sends clients to port 443, whatever service.httpsPort is. If service.httpPort equals port, to port + 3 instead.
  redirectToHttps: false

metrics:
  enabled: false
  # "::" in a cluster whose pods have only IPv6 addresses.
  listen: 0.0.0.0
  port: 9464
  # Required for metrics: a Secret with a bearer token, which may only read /metrics.
  token:
    secretName: ""
    key: token
  # Needs the Prometheus Operator.
  serviceMonitor:
    enabled: false
    interval: 30s
    labels: {}

# How long a terminating pod keeps serving while load balancers remove it. The grace period is 45 s longer.
shutdownDelaySeconds: 10

# StatefulSet only. Stores have three copies, and tolerate the loss of one.
podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

# The node derives its capacity from the limits. Without a CPU limit, it offers all cores of the machine.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { memory: 2Gi }

# Timing of the probes. A pod that waits for its ticket is restarted after 30 minutes, and waits again.
startupProbe: { periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 900 }
livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
# The initial delay lets a restarted node catch up before an update or an eviction stops the next one.
readinessProbe: { initialDelaySeconds: 10, periodSeconds: 2, timeoutSeconds: 2, failureThreshold: 2 }

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # With Always, every mount makes the keys readable by the group, and the node refuses such keys.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# More flags of `orbweave start`, such as --trusted-proxy=10.0.0.0/8.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

fullnameOverride: ""
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
# Default for a StatefulSet: spread the pods over machines where possible.
topologySpreadConstraints: []
