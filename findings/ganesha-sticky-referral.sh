#!/usr/bin/env bash
# NFS-Ganesha reports an ordinary directory as moved to another server, because of its mode alone.
#
# Expected: a directory is a referral only if it names a location, and root can list any other directory.
#
# Observed: 15.13 with the VFS back-end answers NFS4ERR_MOVED for a sticky directory without search permission, although it has no
# attribute `user.fs_location`. Without the sticky bit, the same directory is listed.
#
# Impact: a mode that was written in decimal, such as 644, is of that kind. Clients then cannot reach the directory to correct it.
#
# Needs Debian's apt on amd64, iproute2, root, and a TMPDIR on ext4 or XFS. Exits 1 if the behaviour has changed.
set -euo pipefail
version=15.13-4~bpo13+1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir lists
printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian %s main\n' trixie{,-backports} >sources.list
own=(-o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$PWD/lists"
  -o Dir::State::status=/dev/null -o "Dir::Cache=$PWD" -o Acquire::Languages=none -o APT::Sandbox::User=root)
apt-get "${own[@]}" -qq update
apt-get "${own[@]}" -qq install --download-only --no-install-recommends -t trixie-backports \
  "nfs-ganesha-vfs=$version" libnfs-utils=5.0.2-1+deb13u1 >/dev/null
for package in archives/*.deb; do dpkg-deb -x "$package" root; done
lib=$work/root/usr/lib/x86_64-linux-gnu
mkdir -p export/{plain,sticky}
touch export/{plain,sticky}/file
chmod 0644 export/plain
chmod 1644 export/sticky
cat >conf <<END
NFS_CORE_PARAM { Protocols = 4; Enable_UDP = false; Enable_RQUOTA = false; Allow_Set_Io_Flusher_Fail = true; Plugins_Dir = "$lib/ganesha"; }
NFSv4 { Graceless = true; Only_Numeric_Owners = true; UseGetpwnam = true; RecoveryRoot = "$work"; }
EXPORT { Export_Id = 1; Path = "$work/export"; Pseudo = /; Access_Type = RW; Squash = None; SecType = sys; FSAL { Name = VFS; } }
END
echo "nfs-ganesha $version"
unshare --net --pid --fork timeout 120 sh -es "$lib/ld-linux-x86-64.so.2" --library-path "$lib:$lib/samba:$lib/../ganesha" <<'END'
ip link set lo up
ip address add 127.0.0.2/8 dev lo
"$@" root/usr/bin/ganesha.nfsd -F -f conf -L "$PWD/log" -p "$PWD/pid" >/dev/null &
until grep -qs 'SERVER INITIALIZED' log; do sleep 0.2; done
for name in plain sticky; do "$@" root/usr/bin/nfs-ls "nfs://127.0.0.1/$name?version=4" >$name 2>&1 || true; done
END
grep . plain sticky
grep -q file plain
grep -q NFS4ERR_MOVED sticky
