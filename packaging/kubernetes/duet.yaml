# Three nodes of Duet; see docs/containers.md. `make manifests` writes this file from the chart.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: duet
  labels:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: node
spec:
  maxUnavailable: 1
  # A pod without a majority is not ready, but still serves eventual namespaces, and may have the only copy of a write.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels:
      app.kubernetes.io/name: duet
      app.kubernetes.io/instance: duet
      app.kubernetes.io/component: node
---
# Each pod has a file of its own, so that a pod can become another node without a restart of the others.
apiVersion: v1
kind: ConfigMap
metadata:
  name: duet
  labels:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: node
data:
  1.toml: |
    node_id = 1
    founders = [
      { id = 1, address = "duet-1.duet:7400" },
      { id = 2, address = "duet-2.duet:7400" },
      { id = 3, address = "duet-3.duet:7400" },
    ]
  2.toml: |
    node_id = 2
    founders = [
      { id = 1, address = "duet-1.duet:7400" },
      { id = 2, address = "duet-2.duet:7400" },
      { id = 3, address = "duet-3.duet:7400" },
    ]
  3.toml: |
    node_id = 3
    founders = [
      { id = 1, address = "duet-1.duet:7400" },
      { id = 2, address = "duet-2.duet:7400" },
      { id = 3, address = "duet-3.duet:7400" },
    ]
---
apiVersion: v1
kind: Service
metadata:
  name: duet
  labels:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  # The nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: node
  ports:
    - name: duet
      port: 7400
      protocol: UDP
---
# kubectl cannot forward UDP, so the command line runs within the cluster.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: duet-admin
  labels:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: admin
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: duet
      app.kubernetes.io/instance: duet
      app.kubernetes.io/component: admin
  template:
    metadata:
      labels:
        app.kubernetes.io/name: duet
        app.kubernetes.io/instance: duet
        app.kubernetes.io/component: admin
    spec:
      automountServiceAccountToken: false
      # The variables of a Service named duetd would look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: duet
          command: [duet, web, --port, "7480"]
          image: localhost/duet:0.5.0
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DUET_ENDPOINTS
              value: duet-1.duet.$(POD_NAMESPACE).svc.cluster.local:7400,duet-2.duet.$(POD_NAMESPACE).svc.cluster.local:7400,duet-3.duet.$(POD_NAMESPACE).svc.cluster.local:7400
            - name: DUET_CACERT
              value: /etc/duet/tls/ca.pem
            - name: DUET_CERT
              value: /etc/duet/tls/admin.pem
            - name: DUET_KEY
              value: /etc/duet/tls/admin.key
          resources:
            requests:
              cpu: 10m
              memory: 64Mi
          volumeMounts:
            - name: tls
              mountPath: /etc/duet/tls
              readOnly: true
            # `duet import` copies a snapshot of etcd there, and `duet rewind` its changes.
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir: {}
        - name: tls
          secret:
            secretName: duet-admin
            defaultMode: 288 # 0440
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: duet
  labels:
    app.kubernetes.io/name: duet
    app.kubernetes.io/instance: duet
    app.kubernetes.io/component: node
spec:
  serviceName: duet
  replicas: 3
  ordinals:
    start: 1
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  # A rolling update would take a second pod while one is down. packaging/kubernetes/restart obeys the disruption budget.
  updateStrategy:
    type: OnDelete
    # Removes the default that an earlier installation has.
    rollingUpdate: null
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: duet
      app.kubernetes.io/instance: duet
      app.kubernetes.io/component: node
  template:
    metadata:
      labels:
        app.kubernetes.io/name: duet
        app.kubernetes.io/instance: duet
        app.kubernetes.io/component: node
    spec:
      automountServiceAccountToken: false
      # The variables of a Service named duetd would look like settings.
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 30
      # A second spread constraint would turn off the first one on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: duet
                    app.kubernetes.io/instance: duet
                    app.kubernetes.io/component: node
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: duet
              app.kubernetes.io/instance: duet
              app.kubernetes.io/component: node
      containers:
        - name: duetd
          command: [duetd]
          image: localhost/duet:0.5.0
          securityContext:
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            - name: DUETD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: DUETD_CLUSTER
              value: "duet"
            - name: DUETD_ADVERTISE
              value: duet-$(POD_INDEX).duet.$(POD_NAMESPACE).svc.cluster.local:7400
            - name: DUETD_CONFIG
              value: /etc/duet/pods/$(POD_INDEX).toml
            # A new volume is not empty: it has lost+found.
            - name: DUETD_DATA_DIR
              value: /var/lib/duet/data
            - name: DUETD_TLS_CA
              value: /etc/duet/tls/ca.pem
            - name: DUETD_TLS_CERT
              value: /etc/duet/tls/pod-$(POD_INDEX).pem
            - name: DUETD_TLS_KEY
              value: /etc/duet/tls/pod-$(POD_INDEX).key
            - name: DUETD_THREADS
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
          ports:
            - name: duet
              containerPort: 7400
              protocol: UDP
          startupProbe:
            exec:
              command: [duetd, --probe, healthy]
            periodSeconds: 2
            timeoutSeconds: 8
            failureThreshold: 300
          livenessProbe:
            exec:
              command: [duetd, --probe, healthy]
            timeoutSeconds: 8
            failureThreshold: 6
          readinessProbe:
            exec:
              command: [duetd, --probe, connected]
            periodSeconds: 5
            timeoutSeconds: 8
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /var/lib/duet
            - name: pods
              mountPath: /etc/duet/pods
              readOnly: true
            - name: tls
              mountPath: /etc/duet/tls
              readOnly: true
      volumes:
        - name: pods
          configMap:
            name: duet
        - name: tls
          secret:
            secretName: duet-nodes
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
