apiVersion: v1
kind: Service
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "graven.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "graven.name" $ }}-peers
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  # Members must reach each other to become ready, and to leave while their pods terminate.
  publishNotReadyAddresses: true
  selector: {{- include "graven.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
