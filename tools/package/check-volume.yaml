# Qualifies a new volume of a storage class; see docs/QUALIFY.md. The Job completes only if the volume is fit.
apiVersion: batch/v1
kind: Job
metadata:
  name: graven-disk
spec:
  # An unfit volume gets no second try.
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: check
          image: localhost/graven/etcd:3.7.1-graven.0.8.0
          # Add --for=etcd to let etcd's verdict decide.
          command: [graven-disk, check, /volume, --nodes=1000]
          # No CPU limit: its pauses can hide the delays of the disk.
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: volume, mountPath: /volume}
      volumes:
        - name: volume
          # The claim is deleted with the Job's pod.
          ephemeral:
            volumeClaimTemplate:
              spec:
                # storageClassName: fast
                accessModes: [ReadWriteOnce]
                # Give the size that a member will have: the speed of a cloud volume often depends on it.
                resources:
                  requests: {storage: 10Gi}
