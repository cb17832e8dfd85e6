# A boot script that makes a guest enforce the policy from scripts/selinux-policy. `node.sh` sources it.
# Only a guest has a kernel of its own. On any other node, the policy would apply to the whole test machine.
if [ -e /dev/guest/modprobe ]; then
  mount --bind /run/programs/selinux /etc/selinux
  mount -t selinuxfs selinuxfs /sys/fs/selinux
  dd if=/etc/selinux/default/policy/policy.33 of=/sys/fs/selinux/load bs=64M status=none
  printf system_u:system_r:dockerd_t:s0 >/proc/self/attr/current
  mkdir -p /run/containerd /var/lib/kubelet/{pods,plugins,plugins_registry} /var/log/pods
  setfiles -F /etc/selinux/default/contexts/files/file_contexts /var /dev /run/containerd
  echo 0 >/proc/sys/kernel/printk_ratelimit
  dmesg --follow | grep --line-buffered 'permissive=0' >/run/node/log/denials.log &
  echo 1 >/sys/fs/selinux/enforce
  selinux=true
fi
