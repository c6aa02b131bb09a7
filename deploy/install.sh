#!/bin/sh
# Installs packages of this checkout into $VIRTUAL_ENV: install.sh WHEEL_DIRECTORY PACKAGE...
# Dependencies must match the hashes in the lock file. Conveyor's own packages are never fetched
# from an index. If EXTRA is set, the dependencies of that extra are installed too.
set -eu
wheels=$1
shift
locked=$VIRTUAL_ENV/locked.txt
# shellcheck disable=SC2046 # one word for each package
uv export --quiet --locked --no-emit-workspace --no-dev ${EXTRA:+"--extra=$EXTRA"} $(printf -- '--package=%s ' "$@") --output-file "$locked"
uv pip install --require-hashes --requirement "$locked"
uv pip install --no-index --find-links "$wheels" "$@"
