#!/bin/sh
# Builds and pushes the images. Arguments, such as --platform, are passed to `docker build`.
set -eu
cd "$(dirname "$0")"
docker build "$@@" --file Containerfile --target router --tag @{router} .
docker build "$@@" --file Containerfile --target project --tag @{project} .
docker push @{router}
docker push @{project}
