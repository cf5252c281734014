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
