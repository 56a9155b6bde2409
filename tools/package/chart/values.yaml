# The number of members: 1, 3 or 5. A change restarts no member.
members: 3
# Stops all pods. The members keep their data and stay members.
suspended: false

image:
  repository: localhost/graven/etcd
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The name of the StatefulSet and of the clients' Service. If empty, it follows from the name of the release. The name
# and the domain are part of the members' addresses: do not change them after the installation.
fullnameOverride: ""
clusterDomain: cluster.local

persistence:
  # At least four times the quota, plus 1.5Gi. If empty: 10Gi, or in an upgrade the size that is installed.
  size: ""
  # The cluster's default if empty.
  storageClass: ""
  # The data directory on each volume. A restore uses a new one.
  directory: data

tls:
  # cert-manager, secrets or none.
  mode: cert-manager
  # Clients must present a certificate from the CA of the server's Secret. Its common name is their user.
  requireClientCertificates: true
  certManager:
    # The issuer of the server's and the administrator's certificate, as {name, kind, group}. If empty, the chart
    # creates a CA. The peers always get a CA of their own.
    issuerRef: {}
    duration: 2160h
    # Further names by which clients reach the members.
    extraDNSNames: []
  # With mode secrets: the names of Secrets that have tls.crt, tls.key and ca.crt.
  secrets:
    server: ""
    peer: ""
    # A client certificate for gravenctl in the pods; optional.
    admin: ""

auth:
  # Creates the users and enables authentication before the first client is served. Setting it back to false leaves
  # authentication enabled.
  enabled: false
  # The Secret with root's password, as {name, key}.
  rootPassword: {}
  # Each is {name, password: {name, key}, permissions: [{prefix or key, access: read, write or readwrite}]}. A user
  # without a password logs in by certificate.
  users: []

backup:
  # s3://, gs:// or az://, or a directory of extraVolumeMounts that all members share. Off if empty.
  url: ""
  # The Secret with the encryption key of 64 hexadecimal digits, as {name, key}.
  encryptionKey: {}
  # The Secret with the CA of the object store, as {name, key}.
  ca: {}
  # The name of a Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  maxLag: 10s
  retention: 168h

monitoring:
  # These two need the Prometheus operator. The rules cover all clusters, so enable them in one release only.
  podMonitor: false
  rules: false
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
  interval: 15s
  # Labels by which Prometheus selects the monitor and the rules.
  labels: {}

service:
  type: ClusterIP
  annotations: {}

# Lets only members connect to the peer port.
networkPolicy: true
# Lets a drain evict one member at a time. A single member has no budget.
disruptionBudget: true
# required or preferred: whether members must be on different nodes.
antiAffinity: preferred

resources:
  requests:
    cpu: 250m
    memory: 1Gi
  # A member sizes its buffers by this limit.
  limits:
    memory: 2Gi

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Flags of the form --name=value. They replace the chart's defaults for compaction, which keep 8 hours of history.
extraArgs: []
# ETCDCTL_ENDPOINTS points gravenctl in the pods at another cluster, without this one's certificates.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podAnnotations: {}
podLabels: {}
serviceAccountAnnotations: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
