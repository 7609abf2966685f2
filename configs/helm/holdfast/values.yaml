# Where you have pushed the image. Without a tag, the chart's appVersion.
image: ""

# The Secret that you have made, with the keys "cluster-secret" and "password" (docs/start/kubernetes.md). The chart makes none: one that an
# upgrade or a new installation replaced would lock the nodes out of each other.
secret: holdfast
# While you change to another Secret: the one from before. Its password and its cluster-secret stay valid until you empty this.
previousSecret: ""

# The chart makes a replica set of this name: `members` pods that look like one Redis, each on a machine of its own. Clients use port 6379
# of the service, or ask its port 26379 as a Sentinel for this name. It needs Kubernetes 1.30. With "" the chart makes a sharded cluster.
# Choose before the installation.
replicaSet: main
# Three or more. `helm upgrade` adds and removes members.
members: 3
# To try it out: lets members share a machine.
oneMachine: false
# When the volumes of all other members are lost for good: the pod that is to go on alone, such as shop-0 (docs/operations/runbook/majority-lost.md).
recover: ""

# A sharded cluster has masters x (1 + replicas) pods. It is made at the installation. Before you lower the numbers, drain and remove the
# last pods: else the upgrade is refused.
masters: 3
replicas: 1
# Allows higher numbers in an upgrade. The new pods are empty, and not ready until you run `holdfast cluster add`.
addByHand: false

# Each pod's volume. It outlives the pod, and the release. Kubernetes refuses to change these later: enlarge the claims themselves.
storage:
  size: 20Gi
  className: ""

# The limit must be at least 2 x maxmemory + 128Mi (docs/operations/sizing.md#memory).
maxmemory: 900mb
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Patterns of job queues that a crash must not cost a job; a job may then run twice (docs/applications/job-queues.md). For Sidekiq, Celery, RQ, Resque
# and Huey: "queue:* celery celery:[0-9] celery??[0-9] rq:queue:* resque:queue:* huey.redis.*"
atLeastOnceKeys: ""

# More lines of holdfast.conf. A change restarts the pods, one after the other.
config: |
  io-threads 2
  wal-retain-size 1gb

# A Secret of type kubernetes.io/tls. With it clients can speak only TLS, and are sent to pods by host name. The certificate needs
# the names RELEASE.NAMESPACE.svc and *.RELEASE-nodes.NAMESPACE.svc. Choose before the installation.
tlsSecret: ""
# The key in that Secret with the certificate's authority, for the chart's jobs; "" for a public authority.
tlsAuthority: ca.crt

# Only the nodes reach each other's bus. The two lists are the "from" of a NetworkPolicy's rule: by default all pods of this namespace.
networkPolicy:
  enabled: true
  clients: [{podSelector: {}}]
  # For a Prometheus elsewhere: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  metrics: [{podSelector: {}}]

# The service that keeps a standby in a second region up to date (docs/operations/standby.md). Set `from` in the standby's release, and `to` in the
# source's: HOST:PORT of the other cluster. Allow the other region in networkPolicy.clients.
standby:
  from: ""
  to: ""
  # The user that you have made in both clusters, and a Secret with its "password".
  user: standby
  secret: holdfast-standby
  # Whether the other cluster speaks TLS; or the key in that Secret with the authority of its certificates.
  tls: false
  tlsAuthority: ""
  resources:
    requests: {cpu: 250m, memory: 512Mi}

# A Secret whose keys become environment variables: AWS_ACCESS_KEY_ID and so on, for `archive s3://...`.
environmentSecret: ""

nodeSelector: {}
tolerations: []
podAnnotations: {}
