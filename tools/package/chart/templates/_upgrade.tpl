{{/* What depends on the installed release. Under `helm template`, lookup finds nothing. */}}

{{- define "graven.volumeSize" -}}
{{- $size := "10Gi" -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "graven.name" .) -}}
  {{- $size = (first .spec.volumeClaimTemplates).spec.resources.requests.storage -}}
{{- end -}}
{{- .Values.persistence.size | default $size -}}
{{- end -}}

{{/* A quantity in bytes. The API server rewrites 1.5Gi as 1536Mi, and 1.1Gi in thousandths of a byte. */}}
{{- define "graven.bytes" -}}
{{- $units := dict "m" 0.001 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mulf (regexFind "^[0-9.]+" .) (get $units (regexFind "[A-Za-z]*$" .)) | int64 -}}
{{- end -}}

{{/* Rejects the changes that would cut members off from each other or from their data. */}}
{{- define "graven.checkUpgrade" -}}
{{- $selector := include "graven.selector" . | fromYaml -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
  {{- if deepEqual .spec.selector.matchLabels $selector -}}
    {{- $claim := (first .spec.volumeClaimTemplates).spec -}}
    {{- $size := $claim.resources.requests.storage -}}
    {{- if ne (include "graven.bytes" $size) (include "graven.bytes" ($.Values.persistence.size | default $size)) -}}
      {{- fail (printf "persistence.size is installed as %s: follow \"Grow the volumes\" in CHART.md" $size) -}}
    {{- end -}}
    {{- if ne ($claim.storageClassName | default "") ($.Values.persistence.storageClass | default "") -}}
      {{- fail "persistence.storageClass differs from the installed one: see \"Grow the volumes\" in CHART.md" -}}
    {{- end -}}
    {{- /* Until the cluster is founded, its members have no addresses or data to lose. */ -}}
    {{- if (lookup "v1" "ConfigMap" $.Release.Namespace (printf "%s-founding" .metadata.name)).data -}}
      {{- include "graven.checkMembers" (list $ .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* From a list of the chart's context and the installed StatefulSet. */}}
{{- define "graven.checkMembers" -}}
{{- $chart := first . -}}
{{- $installed := last . -}}
{{- if ne $installed.metadata.name (include "graven.name" $chart) -}}
  {{- fail (printf "fullnameOverride cannot change: the volumes and addresses belong to %q" $installed.metadata.name) -}}
{{- end -}}
{{- $old := list -}}
{{- range $installed.spec.template.spec.containers -}}
  {{- $old = concat $old (.args | default list) -}}
{{- end -}}
{{- $changed := list -}}
{{- range include "graven.args" $chart | fromYamlArray -}}
  {{- if not (has . $old) -}}
    {{- $changed = append $changed (splitList "=" . | first) -}}
  {{- end -}}
{{- end -}}
{{- if has "--data-dir" $changed -}}
  {{- if $installed.spec.replicas -}}
    {{- fail "persistence.directory can change only while the release is suspended: follow \"Restore\" in CHART.md" -}}
  {{- end -}}
{{- else if has "--initial-advertise-peer-urls" $changed -}}
  {{- fail "a change of clusterDomain, or of tls.mode from or to none, changes the members' addresses: follow \"Restore\" in CHART.md" -}}
{{- end -}}
{{- end -}}
