# The first member writes the cluster's id into this ConfigMap, and no cluster is founded while the id is there. The
# chart has no data for it, so upgrades and rollbacks leave the id alone. Like the volumes, it outlives the release.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "graven.name" $ }}-founding
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
