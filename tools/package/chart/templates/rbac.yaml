apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
  {{- with .Values.serviceAccountAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
rules:
  # To tell scaling down from an eviction.
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ include "graven.name" $ }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ include "graven.name" $ }}-founding]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "graven.name" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "graven.name" $ }}
subjects:
  - kind: ServiceAccount
    name: {{ include "graven.name" $ }}
    namespace: {{ .Release.Namespace | quote }}
