{{- if eq .Values.tls.mode "cert-manager" }}
{{- $name := include "graven.name" . }}
{{- $settings := .Values.tls.certManager }}
{{- $hosts := include "graven.hosts" . | splitList "," }}
{{- $service := printf "%s.%s.svc" $name .Release.Namespace }}
{{- $serviceNames := list $name (trimSuffix ".svc" $service) $service (printf "%s.%s" $service .Values.clusterDomain) }}
{{- $clientIssuer := $settings.issuerRef | default (dict "kind" "Issuer" "name" (printf "%s-client-ca" $name)) }}
{{- $peerIssuer := dict "kind" "Issuer" "name" (printf "%s-peer-ca" $name) }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  selfSigned: {}
{{- range empty $settings.issuerRef | ternary (list "peer" "client") (list "peer") }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}-ca
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  secretName: {{ $name }}-{{ . }}-ca
  isCA: true
  commonName: {{ $name }}-{{ . }}-ca
  duration: 87600h
  # A renewal keeps the key, so that the certificates it has signed stay valid.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-{{ . }}-ca
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  ca:
    secretName: {{ $name }}-{{ . }}-ca
{{- end }}
{{- range $kind, $secret := include "graven.tlsSecrets" . | fromYaml }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $kind }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "graven.labels" $ | nindent 4 }}
spec:
  secretName: {{ $secret }}
  duration: {{ $settings.duration }}
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Always}
  issuerRef: {{- eq $kind "peer" | ternary $peerIssuer $clientIssuer | toYaml | nindent 4 }}
  {{- if eq $kind "admin" }}
  commonName: root
  usages: [digital signature, client auth]
  {{- else if eq $kind "peer" }}
  commonName: {{ $name }}-peer
  usages: [digital signature, server auth, client auth]
  dnsNames: {{- toYaml $hosts | nindent 4 }}
  {{- else }}
  commonName: {{ $name }}-server
  usages: [digital signature, server auth]
  dnsNames: {{- concat $serviceNames $hosts $settings.extraDNSNames | toYaml | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}
