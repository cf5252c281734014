{{- with .Values.snapshots }}
{{- if .schedule }}
{{- $labels := include "duet.labels" (dict "root" $ "component" "snapshot") -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-snapshot
  labels: {{- $labels | nindent 4 }}
spec:
  schedule: {{ quote .schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # Otherwise one pod that stays pending would prevent all later snapshots.
      activeDeadlineSeconds: {{ .deadlineSeconds | default 18000 | int }}
      template:
        metadata:
          labels: {{- $labels | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "duet.pod" $ | nindent 10 }}
          containers:
            - name: duet
              command: [duet, snapshot, --timeout, 30s]
              args: [save, /snapshots, --keep, {{ .keep | default 28 | quote }}{{ if .history }}, --history{{ end }}]
              {{- include "duet.container" $ | nindent 14 }}
                {{- include "duet.client" $ | nindent 16 }}
              resources:
                requests:
                  cpu: 100m
                  memory: 128Mi
              volumeMounts:
                - name: tls
                  mountPath: /etc/duet/tls
                  readOnly: true
                - name: snapshots
                  mountPath: /snapshots
          volumes:
            - name: tls
              secret:
                secretName: {{ $.Release.Name }}-admin
                defaultMode: 288 # 0440
            - name: snapshots
              persistentVolumeClaim:
                claimName: {{ required "snapshots.claim must name the PersistentVolumeClaim for the files" .claim | quote }}
{{- end }}
{{- end }}
