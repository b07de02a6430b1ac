{{- if .Values.networkPolicy.enabled -}}
# Only the ensemble's own pods may connect to the quorum, election and probe ports. The kubelet's
# probes are exempt from network policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "zkd.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "zkd.selector" . }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "zkd.selector" . }}
    - ports:
        {{- range include "zkd.clientPorts" . | fromYaml }}
        - port: {{ . }}
        {{- end }}
        {{- if .Values.metrics.enabled }}
        - port: 7000
        {{- end }}
        {{- range .Values.networkPolicy.extraPorts }}
        - port: {{ . }}
        {{- end }}
{{- end }}
