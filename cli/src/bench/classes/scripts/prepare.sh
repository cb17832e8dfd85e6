# Writes all space that the workloads will use, starts PostgreSQL, and prints what the pod can see as KEY=VALUE.
#   prepare.sh DIRECTORY FILE_BYTES LOG_BYTES SMALL_SCALE LARGE_SCALE POSTGRES_OPTIONS
set -euo pipefail
directory=$1 file_bytes=$2 log_bytes=$3 small_scale=$4 large_scale=$5 postgres_options=$6
export PGHOST=/tmp

write_file() { # PATH BYTES
  fio --name=prepare --filename="$1" --size="$2" --rw=write --bs=1m --fallocate=none --refill_buffers --end_fsync=1 "${@:3}" >/dev/null
}

load_tables() { # DATABASE SCALE
  psql --quiet --command="CREATE DATABASE $1" postgres
  pgbench --initialize --quiet --scale="$2" "$1" 2>/tmp/load.log || { cat /tmp/load.log >&2; exit 1; }
}

mkdir "$directory"
cd "$directory"
write_file fio.data "$file_bytes" --direct=1
# /tmp is on the node's own disk.
write_file /tmp/fio.data "$log_bytes"

initdb --no-sync --locale=C --auth=trust postgres >/dev/null
pg_ctl start --silent --timeout=600 --pgdata=postgres --log=/tmp/postgres.log \
  --options="$postgres_options -c listen_addresses= -c unix_socket_directories=/tmp" || { tail /tmp/postgres.log >&2; exit 1; }
# The log of this load is recycled, so later commits overwrite it.
load_tables large "$large_scale"
load_tables small "$small_scale"
psql --quiet --command=CHECKPOINT postgres
sync --file-system .

echo "fio=$(fio --version)"
echo "postgres=$(postgres --version)"
read -r device filesystem < <(awk '$5 == "/data" { device = $3; sub(/.* - /, ""); print device, $1 }' /proc/self/mountinfo | tail -1)
echo "filesystem=$filesystem"
# A partition has no queue of its own, and a network filesystem has no device.
for queue in "/sys/dev/block/$device"/{queue,../queue}; do
  [ ! -r "$queue/write_cache" ] || echo "write_cache=$(<"$queue/write_cache")"
done
