# Lint and breaking-change rules of the .proto files. A file's directory is the import path of its Python module, so
# package names do not match directories. The API that users' services implement keeps its short names.
version: v2
modules:
  - path: proto
lint:
  use: [STANDARD]
  except:
    - PACKAGE_DIRECTORY_MATCH
    - PACKAGE_SAME_DIRECTORY
    - DIRECTORY_SAME_PACKAGE
    - SERVICE_SUFFIX
    - RPC_REQUEST_STANDARD_NAME
    - RPC_RESPONSE_STANDARD_NAME
    - RPC_REQUEST_RESPONSE_UNIQUE
breaking:
  use: [FILE]
