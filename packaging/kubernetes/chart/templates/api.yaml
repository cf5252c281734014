{{- /* `helm upgrade --reuse-values` keeps the values of an earlier chart, so any value below `api` can be missing. */}}
{{- $api := .Values.api | default dict }}
{{- $service := $api.service | default dict }}
{{- $ingress := $api.ingress | default dict }}
{{- $labels := include "duet.labels" (dict "root" . "component" "node") }}
{{- if $api.enabled }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-api
  labels: {{- $labels | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  publishNotReadyAddresses: {{ $service.publishNotReadyAddresses | default false }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- $labels | nindent 4 }}
  ports:
    # A pod that has not restarted since the API was enabled lacks the named port, and so gets no requests.
    - name: https
      appProtocol: https
      port: {{ $service.port | default (include "duet.api.port" .) }}
      targetPort: api
{{- end }}
{{- if $ingress.host }}
{{- if not $api.enabled }}
{{- fail "api.ingress needs api.enabled=true" }}
{{- end }}
{{- if $api.clientsSecret }}
{{- fail "an Ingress ends TLS, so the nodes would not see the certificates of api.clientsSecret; use api.service.type=LoadBalancer instead" }}
{{- end }}
{{- $forNginx := dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" "nginx.ingress.kubernetes.io/proxy-body-size" "16m" }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ .Release.Name }}-api
  labels: {{- $labels | nindent 4 }}
  annotations: {{- mergeOverwrite $forNginx ($ingress.annotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  tls:
    - hosts: [{{ $ingress.host | quote }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  rules:
    - host: {{ $ingress.host | quote }}
      http:
        paths:
          - path: /v1
            pathType: Prefix
            backend:
              service:
                name: {{ .Release.Name }}-api
                port:
                  name: https
{{- end }}
