# The main process of a pod. It removes its files when the pod is deleted, because the volume may be retained.
#   idle.sh DIRECTORY
trap 'kill -KILL -1; rm -rf "$1"; exit 0' TERM
sleep infinity &
wait
