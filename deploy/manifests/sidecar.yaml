# service.yaml after `conveyor inject`. Written by tools/deployment.py.
# A service as you have it: its gRPC server listens on a port from 50051 to 50060.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: my-transform
spec:
  selector:
    matchLabels: {app: my-transform}
  template:
    metadata:
      labels: {app: my-transform, conveyor.dev/sidecar: injected}
    spec:
      containers:
        - name: my-transform
          image: my-transform:latest
          ports:
            - containerPort: 50051
      initContainers:
        - name: conveyor-sidecar
          image: registry.example/team/conveyor-sidecar:0.3.0
          restartPolicy: Always
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: CLUSTER_ENDPOINT
              value: conveyor-router.conveyor:50051
            - name: GRPC_PORT
              value: '9091'
            - name: METRICS_PORT
              value: '9101'
            - name: CONVEYOR_HEALTH_PORT
              value: '9102'
            - name: CONVEYOR_DATA_DIR
              value: /var/lib/conveyor
            - name: CONVEYOR_SECURITY__SERVICE_ACCOUNT_TOKEN
              value: /var/run/secrets/conveyor/token
            - name: CONVEYOR_SECURITY__CA
              value: /var/run/secrets/conveyor/ca.crt
          ports:
            - name: conveyor
              containerPort: 9091
            - name: conveyor-http
              containerPort: 9101
            - name: conveyor-health
              containerPort: 9102
          readinessProbe:
            grpc:
              port: 9102
              service: ready
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: conveyor-data
              mountPath: /var/lib/conveyor
            - name: conveyor-tmp
              mountPath: /tmp
            - name: conveyor-token
              mountPath: /var/run/secrets/conveyor
              readOnly: true
      volumes:
        - name: conveyor-data
          emptyDir: {}
        - name: conveyor-tmp
          emptyDir: {}
        - name: conveyor-token
          projected:
            sources:
              - serviceAccountToken:
                  audience: conveyor
                  expirationSeconds: 3600
                  path: token
              - configMap:
                  name: conveyor-ca
      terminationGracePeriodSeconds: 55
