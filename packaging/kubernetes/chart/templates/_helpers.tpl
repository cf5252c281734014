{{- define "duet.labels" -}}
app.kubernetes.io/name: duet
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{/* The address of a node. It stays when the pod moves. */}}
{{- define "duet.address" -}}
{{ .root.Release.Name }}-{{ .node }}.{{ .root.Release.Name }}.$(POD_NAMESPACE).svc.{{ .root.Values.clusterDomain }}:7400
{{- end }}

{{- define "duet.pod" -}}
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
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "duet.container" -}}
image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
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
{{- end }}
