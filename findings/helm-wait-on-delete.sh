#!/usr/bin/env bash
# `helm upgrade --wait` fails in Helm 4 if the upgrade changes a DaemonSet with the update strategy OnDelete.
#
# Expected: such a DaemonSet is complete as it is, because Kubernetes replaces none of its pods.
#
# Observed: Helm 4.2.0 waits until its timeout for the pods to be updated, and marks the release as failed. The same upgrade succeeds
# with --wait=legacy.
#
# Impact: storage drivers use OnDelete for pods that hold mounts or devices open, so each new image tag fails their upgrade.
#
# Needs root, micromamba, openssl and Debian 12's apt. It runs a control plane in a network namespace, and marks the pod as ready in the
# place of a kubelet. Exits 1 if the behaviour has changed.
set -euo pipefail
if [ "${1:-}" != inside ]; then
  script=$(realpath "$0") work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  cd "$work"
  micromamba create -qy -p "$work/env" -c conda-forge --override-channels kubernetes-{server,client}=1.34.3 kubernetes-helm=4.2.0 >/dev/null
  apt-get -o APT::Sandbox::User=root download etcd-server=3.4.23-4+b4 >/dev/null
  dpkg-deb -x ./*.deb .
  HOME=$work PATH=$work/env/bin:$work/usr/bin:$PATH:/usr/sbin unshare --net --pid --fork bash "$script" inside
  exit
fi

retry() { for _ in $(seq 200); do "$@" >/dev/null 2>&1 && return; sleep 1; done; "$@"; }
ip link set lo up
openssl genrsa -out key 2048 2>/dev/null
echo test,admin,1,system:masters >tokens
export KUBECONFIG=$PWD/config
cat >config <<'YAML'
current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: u, user: {token: test}}]
YAML
etcd >log 2>&1 &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=192.0.2.1 --cert-dir=. --token-auth-file=tokens \
  --service-account-{key-file=key,signing-key-file=key,issuer=test} --disable-admission-plugins=ServiceAccount >>log 2>&1 &
retry kubectl get namespace default
kube-controller-manager --kubeconfig=config --controllers=daemonset --leader-elect=false >>log 2>&1 &
echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1"}}' | kubectl create -f - >/dev/null

mkdir -p chart/templates
echo '{apiVersion: v2, name: devices, version: 1.0.0}' >chart/Chart.yaml
cat >chart/templates/set.yaml <<'YAML'
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: devices}
spec:
  updateStrategy: {type: OnDelete}
  selector: {matchLabels: {app: devices}}
  template:
    metadata: {labels: {app: devices}}
    spec: {tolerations: [{operator: Exists}], containers: [{name: c, image: "devices:{{ .Values.tag }}"}]}
YAML
helm install devices ./chart --set tag=1 >/dev/null
ready() {
  kubectl patch "$(kubectl get pods -o name)" --subresource=status -p '{"status":{"conditions":[{"type":"Ready","status":"True"}]}}'
}
retry ready
upgrade() { helm upgrade devices ./chart --timeout 15s "$@" 2>&1 | grep -E '^(STATUS|Error)' || true; }
same=$(upgrade --set tag=1 --wait) legacy=$(upgrade --set tag=2 --wait=legacy) default=$(upgrade --set tag=3 --wait)

echo "Helm $(helm version --short)"
printf 'same tag, --wait:       %s\nnew tag, --wait=legacy: %s\nnew tag, --wait:        %s\n' "$same" "$legacy" "$default"
[[ $same == *deployed && $legacy == *deployed && $default == *'Updated: 0/1'* ]]
