{{- if .Values.admin }}
{{- $labels := include "duet.labels" (dict "root" . "component" "admin") -}}
# kubectl cannot forward UDP, so the command line runs within the cluster.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-admin
  labels: {{- $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "duet.pod" . | nindent 6 }}
      containers:
        - name: duet
          command: [duet, web, --port, "7480"]
          {{- include "duet.container" . | nindent 10 }}
            {{- include "duet.client" . | nindent 12 }}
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
            secretName: {{ .Release.Name }}-admin
            defaultMode: 288 # 0440
{{- end }}
