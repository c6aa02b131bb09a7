#!/usr/bin/env bash
# Tests the chart end to end in a kind cluster, from building the images to delivered records. Run
# it with `nox -s kind`. It needs docker, kind, kubectl and helm.
set -euo pipefail
cd "$(dirname "$0")/../.."
cluster=conveyor-$$
images=(localhost/conveyor-{router,sidecar,kubernetes})

for image in "${images[@]}"; do
    docker build -q -f deploy/Containerfile --target "${image#*/}" -t "$image:test" .
done
authority=$(mktemp)
trap 'kind delete cluster --name "$cluster"; rm "$authority"' EXIT
kind create cluster --name "$cluster" --wait 3m
kind load docker-image --name "$cluster" "${images[@]/%/:test}"

helm install conveyor deploy/chart -n conveyor --create-namespace --set image.registry=localhost,image.tag=test --wait --timeout 5m
kubectl -n conveyor exec conveyor-router-1 -- cat /data/router/identity/authorities.pem > "$authority"
kubectl create configmap conveyor-ca --from-file=ca.crt="$authority"
conveyor inject -f deploy/tests/first.yaml --image localhost/conveyor-sidecar:test | kubectl apply -f -
kubectl rollout status deployment/first --timeout 3m
kubectl wait --for=jsonpath='{.status.phase}'=Completed pipeline/first --timeout 3m
kubectl get pipelines
test "$(kubectl logs deployment/first -c first | grep -c '^got')" = 5

kubectl -n conveyor rollout restart statefulset/conveyor-router
kubectl -n conveyor rollout status statefulset/conveyor-router --timeout 5m
kubectl delete pipeline first --timeout 1m
helm uninstall conveyor -n conveyor
