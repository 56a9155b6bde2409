{{/* A StatefulSet's name may have 52 characters, and a Service's name begins with a letter. */}}
{{- define "graven.name" -}}
{{- $name := contains "graven" .Release.Name | ternary .Release.Name (printf "%s-graven" .Release.Name) -}}
{{- $name = .Values.fullnameOverride | default $name -}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,51}$" $name) -}}
{{- fail (printf "the name %q is too long or not valid for a Service: set fullnameOverride" $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "graven.selector" -}}
app.kubernetes.io/name: graven
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "graven.labels" -}}
{{ include "graven.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{- define "graven.scheme" -}}
{{ eq .Values.tls.mode "none" | ternary "http" "https" }}
{{- end -}}

{{/* The domain of the pods' host names. */}}
{{- define "graven.domain" -}}
{{ include "graven.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The host names of all five possible members, so that scaling changes neither pods nor certificates. */}}
{{- define "graven.hosts" -}}
{{- $hosts := list -}}
{{- range until 5 -}}
{{- $hosts = append $hosts (printf "%s-%d.%s" (include "graven.name" $) . (include "graven.domain" $)) -}}
{{- end -}}
{{- join "," $hosts -}}
{{- end -}}

{{/* The names of the Secrets server, peer and admin, for those that exist. */}}
{{- define "graven.tlsSecrets" -}}
{{- range list "server" "peer" "admin" }}
{{- if eq $.Values.tls.mode "cert-manager" }}
{{ . }}: {{ include "graven.name" $ }}-{{ . }}-tls
{{- else if and (eq $.Values.tls.mode "secrets") (get $.Values.tls.secrets .) }}
{{ . }}: {{ get $.Values.tls.secrets . | quote }}
{{- end }}
{{- end }}
{{- end -}}
