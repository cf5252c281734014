# The image of `make image`. Without a tag, it has the version of the chart.
image:
  repository: localhost/duet
  tag: ""
  # Such as [{name: registry}]
  pullSecrets: []

# The name of the cluster, as in its certificates.
cluster: duet
clusterDomain: cluster.local

# The id of the node in each pod. `duet node add` prints each new id. If the list is empty, a running cluster keeps its nodes,
# and a new one begins with 1, 2 and 3. `helm template` sees no cluster, so give it the list.
nodes: []
# The id of a node that was removed with `duet node remove`, so that the last pod may go.
removed: 0
# The zone of each pod, such as [paris, lyon, nice]. If the list is empty, each pod takes its label topology.kubernetes.io/zone,
# which Kubernetes sets from 1.35 on.
zones: []

storage:
  size: 10Gi
  # Empty for the default class.
  className: ""

# A node keeps within its memory limit, and serves requests with one thread for each requested core.
resources:
  requests:
    cpu: 500m
    memory: 1Gi
  limits:
    memory: 1Gi

# The HTTP API, always with TLS. Each pod serves it under its own name, and the Service RELEASE-api has one address for all.
api:
  enabled: false
  # For a kernel without IPv6: 0.0.0.0
  address: "[::]"
  port: 7480
  # The users who have the role admin in the API, such as [ops].
  admins: []
  # A Secret with tls.crt and tls.key, as cert-manager writes it. If empty, each node shows its own certificate.
  tlsSecret: ""
  # A Secret with ca.crt. If set, every client needs a certificate of this authority, whose common name is its user.
  clientsSecret: ""
  service:
    type: ClusterIP
    # If 0, the port of the pods.
    port: 0
    annotations: {}
    loadBalancerSourceRanges: []
    # If true, eventual namespaces stay in reach without a majority, but stopped and cut-off pods get requests, too.
    publishNotReadyAddresses: false
  # An Ingress, if it has a host. Its controller must speak HTTPS to the pods.
  ingress:
    host: ""
    className: ""
    # If empty, the controller shows its default certificate.
    tlsSecret: ""
    annotations: {}

# Further keys of duetd.toml, as their variables, such as DUETD_LOG_LEVEL: debug
settings: {}

# TCP ports of the Service, such as etcd: 2379
ports: {}

# Further Secrets, each in /etc/duet/NAME, such as the certificates for etcd's clients.
secrets: []

# Further containers, such as an agent that reads the metrics at 127.0.0.1:7401.
sidecars: []

# The nodes of Kubernetes that differ in this label get one pod each, as far as possible.
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []

# A CronJob that saves snapshots, such as with "0 */6 * * *". You create the PersistentVolumeClaim, so it outlives the release.
snapshots:
  schedule: ""
  claim: ""
  keep: 28
  history: false
  # A save is stopped after this time, so that the next one can begin.
  deadlineSeconds: 18000

# A pod with the administrator's certificate, for `kubectl exec` and the console.
admin: true
