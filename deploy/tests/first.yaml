# A pipeline that sends five numbers from a source to a sink, for tests in a real cluster.
apiVersion: v1
kind: ConfigMap
metadata: {name: first}
data:
  first.py: |
    from conveyor_sdk import run, sink, source

    @source(bounded=True)
    async def numbers(resume):
        for number in range(resume or 0, 5):
            yield number, number + 1

    @sink
    def printed(number):
        print("got", number, flush=True)

    run()
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: first}
spec:
  selector:
    matchLabels: {app: first}
  template:
    metadata:
      labels: {app: first}
    spec:
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: first
          image: localhost/conveyor-sidecar:test # This image has the SDK.
          command: [python, /first/first.py]
          ports: [{containerPort: 50051}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          volumeMounts: [{name: program, mountPath: /first}]
      volumes:
        - name: program
          configMap: {name: first}
---
apiVersion: conveyor.dev/v1
kind: Pipeline
metadata: {name: first}
spec: {source: numbers, sink: printed}
