# Values that use every part of the chart.
image: { repository: registry.example/duet, tag: "1", pullSecrets: [{ name: registry }] }
cluster: "007"
nodes: [1, 4, 3, 5]
storage: { size: 100Gi, className: fast }
settings: { DUETD_LOG_LEVEL: debug, DUETD_LIMITS_VALUE_BYTES: 4194304 }
ports: { etcd: 2379 }
secrets: [etcd-tls]
snapshots: { schedule: "0 */6 * * *", claim: snapshots, history: true }
sidecars: [{ name: agent, image: registry.example/agent }]
nodeSelector: { disk: ssd }
tolerations: [{ key: store, operator: Exists }]
api:
  enabled: true
  port: 8443
  admins: [ops, ada]
  tlsSecret: api-tls
  service: { type: LoadBalancer, port: 443, annotations: { team: shop }, loadBalancerSourceRanges: [10.0.0.0/8] }
  ingress: { host: duet.example, className: nginx, tlsSecret: public-tls, annotations: { team: shop } }
