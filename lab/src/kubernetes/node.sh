#!/usr/bin/env bash
# The init process of a node. It creates namespaces and a cgroup, so that all paths inside look as
# on an ordinary machine, and then runs containerd, kubelet and kube-proxy. Call it in the node's
# network namespace.
#   node.sh GROUP DIRECTORY PROGRAMS NAME ADDRESS PODS DNS
set -eu
group=$1 directory=$2 programs=$3 name=$4 address=$5 pods=$6 dns=$7

if [ $$ != 1 ]; then
  # cgroup v2 has one hierarchy; v1 has one per controller.
  hierarchies=(/sys/fs/cgroup)
  [ -e /sys/fs/cgroup/cgroup.procs ] || hierarchies=(/sys/fs/cgroup/*/)
  for hierarchy in "${hierarchies[@]}"; do
    parent=$hierarchy
    for child in "$parent/$group" "$parent/$group/$name"; do
      # A v2 cgroup has only the controllers that its parent delegates, and a v1 cpuset starts out empty.
      [ ! -e "$parent/cgroup.subtree_control" ] || for controller in $(cat "$parent/cgroup.controllers"); do
        echo "+$controller" >"$parent/cgroup.subtree_control" || true
      done 2>/dev/null
      mkdir -p "$child"
      [ ! -e "$child/cpuset.mems" ] || [ -e "$child/cgroup.controllers" ] || for file in cpuset.cpus cpuset.mems; do
        cat "$parent/$file" >"$child/$file"
      done
      parent=$child
    done
    echo $$ >"$parent/cgroup.procs"
  done
  # Only a v2 cgroup without processes can delegate controllers, so leave it once it is the root of the namespace.
  leave=()
  [ ! -e /sys/fs/cgroup/cgroup.procs ] || leave=(sh -ec 'mkdir -p "$0"; echo $$ >"$0/cgroup.procs"; exec "$@"' "$parent/init")
  exec unshare --cgroup "${leave[@]}" \
    unshare --mount --pid --uts --ipc --fork --kill-child=KILL --mount-proc --propagation=private "$BASH" "$0" "$@"
fi

hostname "$name"
ulimit -n "$(ulimit -H -n)"
mount -t sysfs sysfs /sys
if [ "$(cat /proc/self/cgroup)" = 0::/init ]; then
  mount -t cgroup2 cgroup /sys/fs/cgroup
  for controller in $(cat /sys/fs/cgroup/cgroup.controllers); do echo "+$controller" >/sys/fs/cgroup/cgroup.subtree_control; done
else
  mount -t tmpfs -o mode=755 cgroup /sys/fs/cgroup
  while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    case $controllers in name=*) options=none,$controllers ;; *) options=$controllers ;; esac
    mount -t cgroup -o "$options" cgroup "/sys/fs/cgroup/${controllers#name=}"
    case $controllers in *,*) for one in ${controllers//,/ }; do ln -s "$controllers" "/sys/fs/cgroup/$one"; done ;; esac
  done </proc/self/cgroup
fi
# /run is volatile, as on a real machine; /var survives a power cut.
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/lock /run/node /run/programs /run/sysctl
mount --rbind "$directory" /run/node
mount --bind "$programs" /run/programs
mkdir -p /run/node/var/{lib/kubelet,lib/cni,log,tmp} /run/node/log
ln -sfn /run /run/node/var/run
mount --bind /run/node/var /var
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
# kubelet would set these for the whole host. Cover them with files that already hold its values.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=/run/sysctl/${setting//\//-}
  echo "${setting#*=}" >"$file"
  mount --bind "$file" "/proc/sys/${setting%=*}"
done
kubelet_root=/var/lib/kubelet
proxy_mode=nftables
selinux=false
# Tests put commands here that change the node, or these three variables, while nothing runs on it.
for hook in /var/boot.d/*; do [ ! -f "$hook" ] || . "$hook"; done
mount --make-rshared /
case $address in
  *:*) anywhere=::/0; echo 1 >/proc/sys/net/ipv6/conf/all/forwarding ;;
  *) anywhere=0.0.0.0/0; echo 1 >/proc/sys/net/ipv4/ip_forward ;;
esac

mkdir -p /run/cni
cat >/run/cni/10-pods.conflist <<CNI
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "dataDir": "/run/cni/addresses", "ranges": [[{"subnet": "$pods"}]], "routes": [{"dst": "$anywhere"}]}}]}
CNI
cat >/run/containerd.toml <<CONTAINERD
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "localhost/pause:1"
  disable_apparmor = true
  enable_selinux = $selinux
  restrict_oom_score_adj = true
  netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "/usr/lib/cni"
  conf_dir = "/run/cni"
CONTAINERD
cat >/run/kubelet.yaml <<KUBELET
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: /run/node/ca.crt}}
authorization: {mode: Webhook}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
failCgroupV1: false
failSwapOn: false
enforceNodeAllocatable: []
evictionHard: {memory.available: 100Mi, nodefs.available: 1%, imagefs.available: 1%}
imageGCHighThresholdPercent: 100
volumePluginDir: /var/lib/kubelet/volumeplugins
resolvConf: ""
clusterDNS: ["$dns"]
clusterDomain: cluster.local
KUBELET

keep() { # SERVICE COMMAND...: restarts it whenever it exits
  local service=$1
  shift
  while :; do
    "$@" >>"/run/node/log/$service.log" 2>&1 || true
    sleep 1
  done
}
# Further daemons, such as those of a stacked control plane, have one file of flags each.
for flags in /run/node/services/*; do
  [ -f "$flags" ] || continue
  keep "${flags##*/}" "/run/programs/${flags##*/}" $(cat "$flags") &
done
keep containerd containerd --config /run/containerd.toml &
until [ -S /run/containerd/containerd.sock ]; do sleep 0.05; done
keep kubelet /run/programs/kubelet --config=/run/kubelet.yaml --kubeconfig=/run/node/kubeconfig --hostname-override="$name" \
  --node-ip="$address" --root-dir="$kubelet_root" --cert-dir=/var/lib/kubelet/pki &
keep kube-proxy /run/programs/kube-proxy --kubeconfig=/run/node/kubeconfig --hostname-override="$name" --proxy-mode="$proxy_mode" \
  --conntrack-max-per-core=0 --conntrack-min=0 --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 &
# As init, keep reaping orphaned processes.
while :; do wait || true; sleep 1; done
