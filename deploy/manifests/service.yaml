# An example service before injection. Its gRPC server listens on a port from 50051 to 50060.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: my-transform
spec:
  selector:
    matchLabels: {app: my-transform}
  template:
    metadata:
      labels: {app: my-transform}
    spec:
      containers:
        - name: my-transform
          image: my-transform:latest
          ports:
            - containerPort: 50051
