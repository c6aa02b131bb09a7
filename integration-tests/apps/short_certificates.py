"""Run a router or a sidecar (the first argument) with short-lived certificates.

Certificates are valid for `CERTIFICATE_SECONDS` and are checked every second.
"""

import os
import sys

if sys.argv.pop(1) == "router":
    from conveyor_grpc.identity import authority
    from conveyor_router.identity import own_identity
    from conveyor_router.main import main

    authority.SKEW_S = own_identity.LOOK_S = 1.0
    defaults = authority.Authority.issue.__kwdefaults__
    assert defaults is not None
    defaults["lifetime_s"] = float(os.environ["CERTIFICATE_SECONDS"])
else:
    from conveyor_sidecar.main import main
    from conveyor_sidecar.routing.peers import security

    security.LOOK_S = 1.0

main()
