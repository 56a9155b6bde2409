{{/* The flags of a member. They do not depend on the number of members. */}}
{{- define "graven.args" -}}
{{- $name := include "graven.name" . -}}
{{- $scheme := include "graven.scheme" . -}}
{{- $cluster := list -}}
{{- range $ordinal, $host := include "graven.hosts" . | splitList "," -}}
{{- $cluster = append $cluster (printf "%s-%d=%s://%s:2380" $name $ordinal $scheme $host) -}}
{{- end -}}
- --name=$(POD_NAME)
- --data-dir=/var/lib/graven/{{ .Values.persistence.directory }}
- --listen-client-urls={{ $scheme }}://0.0.0.0:2379
- --listen-peer-urls={{ $scheme }}://0.0.0.0:2380
- --listen-metrics-urls=http://0.0.0.0:2381
- --advertise-client-urls={{ $scheme }}://$(POD_NAME).{{ include "graven.domain" . }}:2379
- --initial-advertise-peer-urls={{ $scheme }}://$(POD_NAME).{{ include "graven.domain" . }}:2380
- --initial-cluster={{ join "," $cluster }}
- --auto-join
- --founding-record=configmap:{{ $name }}-founding
- --statefulset={{ $name }}
- --max-learners=4
{{- if ne .Values.tls.mode "none" }}
- --cert-file=/etc/graven/server/tls.crt
- --key-file=/etc/graven/server/tls.key
{{- if .Values.tls.requireClientCertificates }}
- --trusted-ca-file=/etc/graven/server/ca.crt
- --client-cert-auth
{{- end }}
- --peer-cert-file=/etc/graven/peer/tls.crt
- --peer-key-file=/etc/graven/peer/tls.key
- --peer-trusted-ca-file=/etc/graven/peer/ca.crt
- --peer-client-cert-auth
{{- /* A peer is recognized by the name in its certificate, because DNS lags behind the address of a new pod. */}}
- --peer-cert-allowed-hostname={{ include "graven.hosts" . }}
- --peer-skip-client-san-verification
{{- end }}
{{- if .Values.auth.enabled }}
- --users-file=/etc/graven/users/users.json
{{- end }}
{{- with .Values.backup }}
{{- if .url }}
- {{ printf "--backup-url=%s" (replace "$" "$$" .url) | quote }}
- --backup-max-lag={{ .maxLag }}
- --backup-retention={{ .retention }}
{{- if .encryptionKey }}
- --backup-key-file=/etc/graven/backup/key
{{- end }}
{{- if .ca }}
- --backup-ca-file=/etc/graven/backup/ca.crt
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The names of the flags that extraArgs and extraEnv set, each with its source. */}}
{{- define "graven.extraFlags" -}}
{{- $given := dict -}}
{{- range .Values.extraArgs -}}
  {{- $_ := set $given (splitList "=" . | first | trimPrefix "--") "extraArgs" -}}
{{- end -}}
{{- range .Values.extraEnv -}}
  {{- if hasPrefix "ETCD_" .name -}}
    {{- $_ := set $given (trimPrefix "ETCD_" .name | lower | replace "_" "-") "extraEnv" -}}
  {{- end -}}
{{- end -}}
{{- toJson $given -}}
{{- end -}}

{{/* The flags that extraArgs and extraEnv may replace. A member rejects a flag that is also set by its variable. */}}
{{- define "graven.defaultArgs" -}}
{{- $given := include "graven.extraFlags" . | fromJson -}}
{{- if not (or (hasKey $given "auto-compaction-retention") (hasKey $given "auto-compaction-mode")) }}
- --auto-compaction-retention=8h
{{- end }}
{{- if not (hasKey $given "auto-compaction-before-quota") }}
- --auto-compaction-before-quota
{{- end }}
{{- end -}}

{{/* The contents of --users-file. The passwords are files beside it. */}}
{{- define "graven.users" -}}
{{- $users := list (dict "name" "root" "passwordFile" "password-root") -}}
{{- range .Values.auth.users -}}
{{- $user := dict "name" .name "permissions" (.permissions | default list) -}}
{{- if .password -}}
{{- $_ := set $user "passwordFile" (include "graven.passwordFile" .) -}}
{{- end -}}
{{- $users = append $users $user -}}
{{- end -}}
{{- dict "users" $users | toJson -}}
{{- end -}}

{{/* A user's name need not be a valid file name. */}}
{{- define "graven.passwordFile" -}}
password-{{ sha256sum .name | trunc 16 }}
{{- end -}}

{{/* One source of a projected volume, from a list of {name, key} and a path. */}}
{{- define "graven.secretFile" -}}
- secret:
    name: {{ (first .).name | quote }}
    items:
      - key: {{ (first .).key | quote }}
        path: {{ last . }}
{{- end -}}
