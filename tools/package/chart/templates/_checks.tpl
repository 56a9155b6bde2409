{{/* The rules that involve several values. values.schema.json has those for one value. */}}
{{- define "graven.checkValues" -}}
{{- with .Values.tls -}}
  {{- if and (eq .mode "secrets") (not (and .secrets.server .secrets.peer)) -}}
    {{- fail "tls.mode secrets needs tls.secrets.server and tls.secrets.peer" -}}
  {{- end -}}
  {{- if and (ne .mode "secrets") (or .secrets.server .secrets.peer .secrets.admin) -}}
    {{- fail "tls.secrets needs tls.mode secrets" -}}
  {{- end -}}
  {{- if and (ne .mode "cert-manager") (or .certManager.issuerRef .certManager.extraDNSNames) -}}
    {{- fail "tls.certManager needs tls.mode cert-manager" -}}
  {{- end -}}
{{- end -}}

{{- with .Values.auth -}}
  {{- if and .enabled (not .rootPassword) -}}
    {{- fail "auth.enabled needs auth.rootPassword" -}}
  {{- end -}}
  {{- if and (not .enabled) (or .rootPassword .users) -}}
    {{- fail "auth.rootPassword and auth.users need auth.enabled" -}}
  {{- end -}}
  {{- $names := list "root" -}}
  {{- $hasCertificates := and (ne $.Values.tls.mode "none") $.Values.tls.requireClientCertificates -}}
  {{- range $user := .users -}}
    {{- if has .name $names -}}
      {{- fail (printf "auth.users: the user %q exists already" .name) -}}
    {{- end -}}
    {{- $names = append $names .name -}}
    {{- if not (or .password $hasCertificates) -}}
      {{- fail (printf "auth.users: %q needs a password, or TLS with tls.requireClientCertificates" .name) -}}
    {{- end -}}
    {{- $keys := list -}}
    {{- range .permissions -}}
      {{- $key := .key | default .prefix | default "" -}}
      {{- if has $key $keys -}}
        {{- fail (printf "auth.users: %q has two permissions for %q" $user.name $key) -}}
      {{- end -}}
      {{- $keys = append $keys $key -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- with .Values.backup -}}
  {{- if and (not .url) (or .encryptionKey .ca .credentialsSecret) -}}
    {{- fail "backup.encryptionKey, backup.ca and backup.credentialsSecret need backup.url" -}}
  {{- end -}}
  {{- $isMounted := false -}}
  {{- range $.Values.extraVolumeMounts -}}
    {{- $isMounted = or $isMounted (hasPrefix (printf "%s/" (clean .mountPath)) (printf "%s/" $.Values.backup.url)) -}}
  {{- end -}}
  {{- if and (hasPrefix "/" .url) (not $isMounted) -}}
    {{- fail "backup.url is a directory, so it must be on one of extraVolumeMounts" -}}
  {{- end -}}
{{- end -}}

{{- range $label := include "graven.selector" . | fromYaml | keys -}}
  {{- if hasKey $.Values.podLabels $label -}}
    {{- fail (printf "podLabels: the chart sets %s" $label) -}}
  {{- end -}}
{{- end -}}

{{- /* The second list has the flags that would bypass the rules by which members join. */ -}}
{{- $own := list -}}
{{- range include "graven.args" . | fromYamlArray -}}
  {{- $own = append $own (splitList "=" . | first | trimPrefix "--") -}}
{{- end -}}
{{- $unsafe := list "force-new-cluster" "config-file" "wal-dir" "strict-reconfig-check" "discovery-srv" "discovery-endpoints" "auto-tls" "peer-auto-tls" -}}
{{- range $flag, $source := include "graven.extraFlags" . | fromJson -}}
  {{- if has $flag $own -}}
    {{- fail (printf "%s: the chart sets --%s" $source $flag) -}}
  {{- else if has $flag $unsafe -}}
    {{- fail (printf "%s: --%s cannot be used with this chart" $source $flag) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
