#!/usr/bin/env bash
# Every pg_control has the same CRC32C, so all backup manifests of PostgreSQL list the same checksum for it.
#
# Expected: the default checksum of pg_basebackup's manifest differs for two different files, but for one case in 2^32.
#
# Observed: with PostgreSQL 18.6, backups from different checkpoints and even different clusters have different files and one checksum.
# The file is a record, the CRC32C of that record, and zeros. A CRC over data and their own CRC is a constant.
#
# Impact: storage and backup tools that compare files or blocks by CRC32C never see pg_control change, and take an old one for the
# current one. Compare with another function, such as `--manifest-checksums=SHA256`.
#
# Needs amd64, micromamba and jq. Exits 1 if the behaviour has changed.
set -euo pipefail
work=$(mktemp -d)
as_user=()
if [ "$(id -u)" = 0 ]; then
  as_user=(setpriv --reuid nobody --regid nogroup --clear-groups)
  chown nobody "$work"
fi
pg() { "${as_user[@]}" "$work/programs/bin/$1" "${@:2}"; }
trap 'pg pg_ctl stop --mode immediate &>/dev/null || true; rm -rf "$work"' EXIT
export PGHOST=$work PGDATA=$work/data
cd "$work"
micromamba create --quiet --yes --prefix "$work/programs" --override-channels --channel conda-forge postgresql=18.6=hcb5e64f_3 >/dev/null

pg postgres --version
for cluster in first second; do
  rm -rf "$PGDATA"
  pg initdb --no-sync --auth peer >/dev/null
  pg pg_ctl start --silent --log log --options "-c listen_addresses= -k $work"
  for backup in "$cluster-1" "$cluster-2"; do
    pg pg_basebackup --no-sync --checkpoint fast --pgdata "$backup"
    listed=$(jq -r '.Files[] | select(.Path == "global/pg_control") | ."Checksum-Algorithm" + ":" + .Checksum' "$backup/backup_manifest")
    echo "$backup $listed SHA256:$(sha256sum <"$backup/global/pg_control" | cut -c1-16)" | tee -a seen
  done
  pg pg_ctl stop --silent
done
distinct() { cut -d' ' -f"$1" seen | sort -u | wc -l; }
echo "$(distinct 3) different files, $(distinct 2) checksum in the manifests"
[ "$(distinct 3) $(distinct 2)" = "4 1" ]
