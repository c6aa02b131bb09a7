#!/bin/sh
# Installs packages into a virtual environment: install.sh ENVIRONMENT conveyor|router|project...
# Conveyor is installed first and from files, so that pip never asks an index for it.
set -eu
python=$1/bin/python
shift
cd "$(dirname "$0")"
export PIP_DISABLE_PIP_VERSION_CHECK=1
for part; do
    find "./$part" \( -name '*.whl' -o -name '*.zip' \) -exec "$python" -m pip install --no-deps {} +
    if [ -e "$part/requirements.txt" ]; then
        "$python" -m pip install --requirement "$part/requirements.txt"
        "$python" -m pip check
    fi
done
