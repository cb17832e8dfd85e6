# A boot script that gives a lab node the peculiarities of several distributions at once. `node.sh` sources it.

# k0s and MicroK8s: another kubelet directory.
kubelet_root=/var/lib/k0s/kubelet

# kind: /dev is a tmpfs, to which the kernel adds nothing. This one even lacks the nodes of FUSE and the loop driver.
mkdir /run/dev
mount -t tmpfs -o mode=755 dev /run/dev
cp -a /dev/{null,zero,full,random,urandom,tty,kmsg} /run/dev/
mkdir /run/dev/{pts,shm}
ln -s pts/ptmx /run/dev/ptmx
ln -s /proc/self/fd /run/dev/fd
umount --lazy /dev
mount --no-mtab --move /run/dev /dev
mount -t devpts -o ptmxmode=666 devpts /dev/pts

# Talos: only /var is persistent and writable.
mount -t tmpfs tmpfs /tmp
mount -o remount,bind,ro /

# A storage network. Its address is marked as deprecated, so that it is not chosen as the source of other traffic.
ip address add "fd00:20::${name#n}/64" dev eth0 nodad preferred_lft 0
# With a new hardware address after each boot, the other nodes could not reach it until their neighbour entries expire.
ip link set eth0 address "02:00:00:00:20:0${name#n}"
