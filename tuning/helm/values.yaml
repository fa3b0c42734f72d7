image:
  # No image is published. Build one with `tuning/package image` and push it to your registry.
  repository: ringlane
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. Change it by one at a time, so that each node can hand over its data.
replicaCount: 3

# Any flag of the server, by its long name. Each becomes a RINGLANE_* variable.
settings:
  # The memory limit below must also cover the overhead in docs/capacity.md.
  memory: 1GiB
  cores: 2
  # Nodes refuse each other unless these three are equal, so an upgrade cannot change them.
  replicas: 3
  write-quorum: 2
  read-quorum: 2
  log-format: json
  # For Sentinel clients inside the Kubernetes cluster. The service gets the first port too.
  # sentinel-port: 26379
  # replica-port: 6380

# A CPU limit throttles the cores and turns pinning off. For dedicated CPUs, set equal requests and
# limits in whole CPUs under the static CPU manager policy.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# Clients must log in, and nodes share a key. By default the chart generates both once, for the user
# `default`. Tools that only render the chart, such as Argo CD, would generate them at every run: give
# those a secret with these keys:
#   cluster-key          at least 16 bytes
#   users                lines of USER:PASSWORD
#   username, password   the login of the ServiceMonitor, if that is enabled
auth:
  existingSecret: ""
  # The key that holds the users. A name that ends in .toml selects hashes and permissions.
  usersKey: users

tls:
  # A secret of type kubernetes.io/tls. The client port then requires TLS; the admin port does not.
  existingSecret: ""

# Snapshots on a volume for each node, which outlives the release.
persistence:
  enabled: false
  writeAheadLog: false
  # Two snapshots are kept while a third is written.
  size: 8Gi
  storageClass: ""

zones:
  # Pods are spread over the values of this node label.
  topologyKey: topology.kubernetes.io/zone
  # DoNotSchedule makes that a requirement.
  whenUnsatisfiable: ScheduleAnyway
  # A pod's --zone is its own label of that name. Kubernetes copies the label from the node if the
  # feature PodTopologyLabelsAdmission is on. Without the label, the replicas of a key ignore zones.

service:
  type: ClusterIP
  port: 11211
  annotations: {}

# Set this if the pods' first address is an IPv6 address.
ipv6: false
clusterDomain: cluster.local

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# How long a pod serves on after it has left the Service, so that proxies learn of that first. It needs
# Kubernetes 1.30, and 0 turns it off. It takes at most a third of the grace period.
preStopSeconds: 5
# Above that pause plus the time to hand over data (up to --forget-after) and to save a snapshot.
terminationGracePeriodSeconds: 900
# The pause of a rolling update after each node has become ready.
minReadySeconds: 5
# With OnDelete, an upgrade replaces no pod: each gets the new values when you delete it.
updateStrategy: RollingUpdate
# An upgrade is refused if it would stop a running pod while another is down, and replaces all pods at
# once if none runs. This turns both off, and Helm then needs no permission to get pods.
skipPodCheck: false

# These need the Prometheus operator.
monitoring:
  serviceMonitor: false
  rules: false
  interval: 15s
  # The labels by which your Prometheus selects both.
  labels: {}

# Set the ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  # This profile denies io_uring, so the nodes use epoll. For io_uring, install tuning/seccomp.json on
  # every host and name it: {type: Localhost, localhostProfile: ringlane.json}.
  seccompProfile: {type: RuntimeDefault}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
