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

{{/* The variables with which the command line connects as the administrator. */}}
{{- define "duet.client" -}}
- name: DUET_ENDPOINTS
  value: {{ range $node := list 1 2 3 }}{{ if gt $node 1 }},{{ end }}{{ include "duet.address" (dict "root" $ "node" $node) }}{{ end }}
- name: DUET_CACERT
  value: /etc/duet/tls/ca.pem
- name: DUET_CERT
  value: /etc/duet/tls/admin.pem
- name: DUET_KEY
  value: /etc/duet/tls/admin.key
{{- end }}

{{/* The id of the node in each pod, as JSON. It fails if the values would take a node of the running cluster. */}}
{{- define "duet.nodes" -}}
{{- $files := (lookup "v1" "ConfigMap" .Release.Namespace .Release.Name).data | default dict }}
{{- $running := list }}
{{- range $at := until (len $files) }}
{{- $running = get $files (printf "%d.toml" (add1 $at)) | regexFind "[0-9]+" | int | append $running }}
{{- end }}
{{- $nodes := .Values.nodes | default $running | default (list 1 2 3) }}
{{- if or (not (kindIs "slice" $nodes)) (lt (len (uniq $nodes)) (max 3 (len $nodes))) }}
{{- fail "nodes must be a list of at least three different ids, such as [1, 2, 3]" }}
{{- end }}
{{- range $at, $id := $running }}
{{- if ge $at (len $nodes) }}
{{- if ne $id (int $.Values.removed) }}
{{- fail (printf "the cluster has the nodes %v; to drop the last pod, remove its node with `duet node remove`, and set `removed` to its id" $running) }}
{{- end }}
{{- else if lt (int (index $nodes $at)) $id }}
{{- fail (printf "the cluster has the nodes %v; pod %d cannot become an earlier node" $running (add1 $at)) }}
{{- end }}
{{- end }}
{{- toJson $nodes }}
{{- end }}

{{- define "duet.api.port" -}}
{{ .Values.api.port | default 7480 | int }}
{{- end }}

{{/* The variables with which a node serves the HTTP API. */}}
{{- define "duet.api.variables" -}}
{{- $api := .Values.api }}
{{- $variables := dict "DUETD_API_LISTEN" (printf "%s:%s" ($api.address | default "[::]") (include "duet.api.port" .)) }}
{{- if $api.tlsSecret }}
{{- $_ := set $variables "DUETD_API_CERT" "/etc/duet/api/tls/tls.crt" }}
{{- $_ := set $variables "DUETD_API_KEY" "/etc/duet/api/tls/tls.key" }}
{{- else }}
{{- $_ := set $variables "DUETD_API_CERT" "$(DUETD_TLS_CERT)" }}
{{- $_ := set $variables "DUETD_API_KEY" "$(DUETD_TLS_KEY)" }}
{{- end }}
{{- if $api.clientsSecret }}
{{- $_ := set $variables "DUETD_API_CLIENTS" "/etc/duet/api/clients/ca.crt" }}
{{- end }}
{{- with $api.admins }}
{{- $_ := set $variables "DUETD_API_ADMINS" (join "," .) }}
{{- end }}
{{- range $name, $value := $variables }}
{{- if hasKey $.Values.settings $name }}
{{- fail (printf "the values below api already set %s; remove it from settings" $name) }}
{{- end }}
- name: {{ $name }}
  value: {{ $value | quote }}
{{- end }}
{{- end }}
