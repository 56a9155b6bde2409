{{- if and .Values.disruptionBudget (gt (int .Values.members) 1) }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "graven.selector" . | nindent 6 }}
{{- end }}
{{- if .Values.networkPolicy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "graven.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 2379
        - port: 2381
    - ports:
        - port: 2380
      from:
        - podSelector:
            matchLabels: {{- include "graven.selector" . | nindent 14 }}
{{- end }}
