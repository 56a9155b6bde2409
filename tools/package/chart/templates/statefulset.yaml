{{- include "graven.checkValues" . -}}
{{- include "graven.checkUpgrade" . -}}
{{- $name := include "graven.name" . -}}
{{- $tlsSecrets := include "graven.tlsSecrets" . | fromYaml -}}
{{- $hasBackupFiles := or .Values.backup.encryptionKey .Values.backup.ca -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "graven.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.suspended | ternary 0 .Values.members }}
  serviceName: {{ $name }}-peers
  # A member is ready only with a quorum, so no pod may wait for another.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    # With a partition, a pod that is created always gets the newest template.
    rollingUpdate:
      partition: 0
  selector:
    matchLabels: {{- include "graven.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "graven.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        kubectl.kubernetes.io/default-container: graven
        {{- if .Values.auth.enabled }}
        {{- /* Part of the template, so that a change restarts the members and each pod has a matching set of files. */}}
        graven/users: {{ include "graven.users" . | quote }}
        {{- end }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      # A Service named etcd would set variables that a member takes for flags.
      enableServiceLinks: false
      # A member takes up to 40 seconds to leave the cluster.
      terminationGracePeriodSeconds: 90
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- range $field := list "nodeSelector" "tolerations" "topologySpreadConstraints" }}
      {{- with get $.Values $field }}
      {{ $field }}: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- $members := dict "matchLabels" (include "graven.selector" . | fromYaml) }}
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: graven
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/graven]
          args:
            {{- include "graven.args" . | nindent 12 }}
            {{- with include "graven.defaultArgs" . | trim }}{{ nindent 12 . }}{{ end }}
            {{- with .Values.extraArgs }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            {{- $extraNames := list }}
            {{- range .Values.extraEnv }}{{ $extraNames = append $extraNames .name }}{{ end }}
            {{- if not (has "ETCDCTL_ENDPOINTS" $extraNames) }}
            # For gravenctl under kubectl exec.
            - name: ETCDCTL_ENDPOINTS
              value: {{ include "graven.scheme" . }}://$(POD_NAME).{{ include "graven.domain" . }}:2379
            {{- if $tlsSecrets.server }}
            - name: ETCDCTL_CACERT
              value: /etc/graven/server/ca.crt
            {{- end }}
            {{- if $tlsSecrets.admin }}
            - name: ETCDCTL_CERT
              value: /etc/graven/admin/tls.crt
            - name: ETCDCTL_KEY
              value: /etc/graven/admin/tls.key
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Only the readiness probe needs a quorum. The startup probe allows an hour for reading the log.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 1
            timeoutSeconds: 1
            failureThreshold: 3600
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 1
            timeoutSeconds: 10
            failureThreshold: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: data, mountPath: /var/lib/graven}
            {{- range $kind, $_ := $tlsSecrets }}
            - {name: {{ $kind }}-tls, mountPath: /etc/graven/{{ $kind }}, readOnly: true}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - {name: users, mountPath: /etc/graven/users, readOnly: true}
            {{- end }}
            {{- if $hasBackupFiles }}
            - {name: backup-secrets, mountPath: /etc/graven/backup, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      {{- if or $tlsSecrets .Values.auth.enabled $hasBackupFiles .Values.extraVolumes }}
      volumes:
        {{- range $kind, $secret := $tlsSecrets }}
        - name: {{ $kind }}-tls
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 288 # 0440
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: users
          projected:
            defaultMode: 288
            sources:
              - downwardAPI:
                  items:
                    - path: users.json
                      fieldRef:
                        fieldPath: metadata.annotations['graven/users']
              {{- include "graven.secretFile" (list .Values.auth.rootPassword "password-root") | nindent 14 }}
              {{- range .Values.auth.users }}
              {{- if .password }}
              {{- include "graven.secretFile" (list .password (include "graven.passwordFile" .)) | nindent 14 }}
              {{- end }}
              {{- end }}
        {{- end }}
        {{- if $hasBackupFiles }}
        - name: backup-secrets
          projected:
            defaultMode: 288
            sources:
              {{- with .Values.backup.encryptionKey }}
              {{- include "graven.secretFile" (list . "key") | nindent 14 }}
              {{- end }}
              {{- with .Values.backup.ca }}
              {{- include "graven.secretFile" (list . "ca.crt") | nindent 14 }}
              {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
      {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ include "graven.volumeSize" . }}
