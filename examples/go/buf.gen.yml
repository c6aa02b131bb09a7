# Generates the package `wire` from Conveyor's .proto files.
version: v2
inputs:
  - directory: ../../proto
    paths: [../../proto/conveyor_sdk/wire]
managed:
  enabled: true
  override:
    - {file_option: go_package, value: example.com/shop/wire}
plugins:
  - {local: [go, tool, protoc-gen-go], out: ., opt: module=example.com/shop}
  - {local: [go, tool, protoc-gen-go-grpc], out: ., opt: module=example.com/shop}
