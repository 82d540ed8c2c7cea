# Temporary workers as unprivileged pods. deploy/README.md says how to create the Secret, and how to
# scale them.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lote-worker
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: lote-worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lote-worker
    spec:
      # A pod that is deleted has this long to end its tasks and store their results.
      terminationGracePeriodSeconds: 120
      # Tasks get no access to Kubernetes.
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        # A snapshot is an overlay in a user namespace, which the default profiles forbid.
        seccompProfile:
          type: Unconfined
        appArmorProfile:
          type: Unconfined
      containers:
        - name: worker
          # An image from deploy/Containerfile, with the programs that your tasks need.
          image: registry.example/lote
          command: [lote, worker, --temporary, --data-dir, /data, --label, kubernetes]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          # The worker offers these limits to tasks.
          resources:
            limits:
              cpu: 2
              memory: 4Gi
          env:
            - name: LOTE_JOIN
              valueFrom:
                secretKeyRef: { name: lote-join, key: token }
            - name: LOTE_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: LOTE_CORES
              valueFrom:
                resourceFieldRef: { resource: limits.cpu }
            - name: LOTE_MEMORY
              valueFrom:
                resourceFieldRef: { resource: limits.memory, divisor: 1Mi }
          volumeMounts:
            - name: data
              mountPath: /data
      volumes:
        # The container's own file system is an overlay, and cannot hold the changes of another.
        - name: data
          emptyDir: {}
