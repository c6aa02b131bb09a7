#!/bin/sh
# Runs `conveyor migrate import` or `conveyor migrate skip` as the project's user.
exec runuser -u @{prefix} -- /opt/@{prefix}/project/bin/conveyor migrate "$@@" --data /var/lib/@{prefix}
