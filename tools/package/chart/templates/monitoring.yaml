{{- if .Values.monitoring.podMonitor }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "graven.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "graven.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ .Values.monitoring.interval }}
      relabelings:
        # A pod's address changes at each restart.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "graven.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec: {{- .Files.Get "files/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "graven.name" $ }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "graven.labels" . | nindent 4 }}
    grafana_dashboard: "1"
data:
  graven.json: {{ .Files.Get "files/dashboard.json" | toJson }}
{{- end }}
