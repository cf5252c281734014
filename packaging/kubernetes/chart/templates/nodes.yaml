{{- $labels := include "duet.labels" (dict "root" . "component" "node") }}
{{- $api := .Values.api | default dict }}
{{- $apiSecrets := dict }}
{{- range $use, $secret := dict "tls" $api.tlsSecret "clients" $api.clientsSecret }}
{{- if and $api.enabled $secret }}{{ $_ := set $apiSecrets $use $secret }}{{ end }}
{{- end }}
{{- $nodes := include "duet.nodes" . | fromJsonArray -}}
# Each pod has a file of its own, so that a pod can become another node without a restart of the others.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
data:
  {{- range $at, $id := $nodes }}
  {{ add1 $at }}.toml: |
    node_id = {{ int $id }}
    {{- if lt $at (len ($.Values.zones | default list)) }}
    zone = {{ index $.Values.zones $at | quote }}
    {{- end }}
    founders = [
      {{- range $pod := list 1 2 3 }}
      {{- if or (le (int $id) 3) (ne $pod (int (add1 $at))) }}
      { id = {{ ternary $pod (int (index $nodes (sub $pod 1))) (le (int $id) 3) }}, address = "{{ $.Release.Name }}-{{ $pod }}.{{ $.Release.Name }}:7400" },
      {{- end }}
      {{- end }}
    ]
  {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  # The nodes must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - name: duet
      port: 7400
      protocol: UDP
    {{- if $api.enabled }}
    - name: api
      port: {{ include "duet.api.port" . }}
    {{- end }}
    {{- range $name, $port := .Values.ports }}
    - name: {{ $name }}
      port: {{ $port }}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  # A pod without a majority is not ready, but still serves eventual namespaces, and may have the only copy of a write.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ len $nodes }}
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
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "duet.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 30
      # A second spread constraint would turn off the first one on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.topologyKey }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: duetd
          command: [duetd]
          {{- include "duet.container" . | nindent 10 }}
            - name: POD_INDEX
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- if not (or .Values.zones (hasKey .Values.settings "DUETD_ZONE")) }}
            - name: DUETD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            {{- end }}
            - name: DUETD_CLUSTER
              value: {{ .Values.cluster | quote }}
            - name: DUETD_ADVERTISE
              value: {{ include "duet.address" (dict "root" . "node" "$(POD_INDEX)") }}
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
            {{- if and (dig "requests" "cpu" "" (.Values.resources | default dict)) (not (hasKey .Values.settings "DUETD_THREADS")) }}
            - name: DUETD_THREADS
              valueFrom:
                resourceFieldRef:
                  resource: requests.cpu
            {{- end }}
            {{- if $api.enabled }}
            {{- include "duet.api.variables" . | trim | nindent 12 }}
            {{- end }}
            {{- range $name, $value := .Values.settings }}
            - name: {{ $name }}
              {{- /* Helm reads numbers as floating point, and would print large ones with an exponent. */}}
              value: {{ ternary (int64 $value) $value (kindIs "float64" $value) | quote }}
            {{- end }}
          ports:
            - name: duet
              containerPort: 7400
              protocol: UDP
            {{- if $api.enabled }}
            - name: api
              containerPort: {{ include "duet.api.port" . }}
            {{- end }}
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/duet
            - name: pods
              mountPath: /etc/duet/pods
              readOnly: true
            - name: tls
              mountPath: /etc/duet/tls
              readOnly: true
            {{- range $use, $_ := $apiSecrets }}
            - name: api-{{ $use }}
              mountPath: /etc/duet/api/{{ $use }}
              readOnly: true
            {{- end }}
            {{- range .Values.secrets }}
            - name: secret-{{ . }}
              mountPath: /etc/duet/{{ . }}
              readOnly: true
            {{- end }}
        {{- with .Values.sidecars }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - name: pods
          configMap:
            name: {{ .Release.Name }}
        - name: tls
          secret:
            secretName: {{ .Release.Name }}-nodes
            defaultMode: 288 # 0440
        {{- range $use, $secret := $apiSecrets }}
        - name: api-{{ $use }}
          secret:
            secretName: {{ $secret | quote }}
            defaultMode: 288
        {{- end }}
        {{- range .Values.secrets }}
        - name: secret-{{ . }}
          secret:
            secretName: {{ . }}
            defaultMode: 288
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
