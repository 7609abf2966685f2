# The location to which you have pushed the container image. If you give no tag, the chart's appVersion is used.
image: ""

# The name of a Secret that you have created, with the keys "cluster-secret" and "password" (docs/start/kubernetes.md). The chart does not
# create one, because the nodes would lock each other out if an upgrade or a new installation replaced it.
secret: holdfast
# While you change to another Secret, name the old one here. Its password and its cluster-secret stay valid until you clear this value.
previousSecret: ""

# The chart creates a replica set with this name: `members` pods that look like one Redis, each on its own machine. Clients connect to port
# 6379 of the service, or use its port 26379 as a Sentinel and ask for this name. A replica set needs Kubernetes 1.30. With "", the chart
# creates a sharded cluster instead. Choose this before you install.
replicaSet: main
# The number of members, which must be three or more. `helm upgrade` adds and removes members.
members: 3
# Allows members to share a machine. Use this only to try holdfast out.
oneMachine: false
# If the volumes of all other members are permanently lost, name the pod that should continue alone, such as shop-0
# (docs/operations/runbook/majority-lost.md).
recover: ""

# The proxy runs as a sidecar in each pod of an application, and keeps its connections open when a member fails (docs/start/kubernetes.md).
# It works only with a replica set.
proxy:
  # The name of a Secret that you have created, with the key "proxy-secret". Applications' pods read it, so do not use the Secret above.
  # With "", the members accept no proxy.
  secret: ""
  # While you change to another Secret, name the old one here. Proxies that still have the old one are accepted until you clear this value.
  previousSecret: ""
  # The application connects to this port on 127.0.0.1.
  port: 6379
  metricsPort: 9379
  resources:
    requests: {cpu: 100m, memory: 64Mi}

# A sharded cluster has masters x (1 + replicas) pods. The cluster is created during installation. Before you lower these numbers, drain
# and remove the last pods. Otherwise the upgrade is rejected.
masters: 3
replicas: 1
# Allows an upgrade to raise these numbers. The new pods are empty, and are not ready until you run `holdfast cluster add`.
addByHand: false

# Each pod's volume. The volume outlives both the pod and the release. Kubernetes rejects later changes to these values, so to grow a
# volume, enlarge its claim directly.
storage:
  size: 20Gi
  className: ""

# The pod's memory limit must be at least 2 x maxmemory + 128Mi (docs/operations/sizing.md#memory).
maxmemory: 900mb
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Patterns of job queues that must not lose a job in a crash. A job may then run twice (docs/applications/job-queues.md). For Sidekiq, Celery,
# RQ, Resque and Huey, use: "queue:* celery celery:[0-9] celery??[0-9] rq:queue:* resque:queue:* huey.redis.*"
atLeastOnceKeys: ""

# Additional lines for holdfast.conf. Changing them restarts the pods, one at a time.
config: |
  io-threads 2
  wal-retain-size 1gb

# A Secret of type kubernetes.io/tls. If it is set, clients must use TLS, and are redirected to pods by host name. The certificate needs
# the names RELEASE.NAMESPACE.svc and *.RELEASE-nodes.NAMESPACE.svc. Choose this before you install.
tlsSecret: ""
# The key in tlsSecret that holds the certificate authority, which the chart's jobs need. Use "" for a public authority.
tlsAuthority: ca.crt

# Only holdfast's nodes can reach the bus port, and with proxy.secret also the clients. Each of the two lists is the "from" field of a
# NetworkPolicy rule. By default, they allow all pods in this namespace.
networkPolicy:
  enabled: true
  clients: [{podSelector: {}}]
  # Example for a Prometheus in another namespace: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  metrics: [{podSelector: {}}]

# The service that keeps a standby in a second region up to date (docs/operations/standby.md). Set `from` in the standby's release, and `to`
# in the source's release, each to the HOST:PORT of the other cluster. Allow the other region in networkPolicy.clients.
standby:
  from: ""
  to: ""
  # The user that you have created in both clusters, and a Secret that holds this user's "password".
  user: standby
  secret: holdfast-standby
  # Whether the other cluster uses TLS. For a private certificate authority, set tlsAuthority instead, to the key in the Secret above that
  # holds the authority of the other cluster's certificates.
  tls: false
  tlsAuthority: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}

# A Secret whose keys become environment variables: AWS_ACCESS_KEY_ID and so on, for `archive s3://...`.
environmentSecret: ""

nodeSelector: {}
tolerations: []
podAnnotations: {}
