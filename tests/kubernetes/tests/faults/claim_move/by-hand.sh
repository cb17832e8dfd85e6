# The steps that the guide of release 0.4.0 gave, for the claim of the StatefulSet `files`. $JOB is by-hand.yaml.
set -e
kubectl() { command kubectl -n "$NAMESPACE" "$@"; }
kubectl scale statefulset/files --replicas=0
kubectl wait --for=delete pod/files-0 --timeout=10m
kubectl apply -f - <<<"$JOB"
kubectl wait --for=condition=Complete job/move-data --timeout=30m
old=$(kubectl get pvc data-files-0 -o jsonpath='{.spec.volumeName}')
new=$(kubectl get pvc moved -o jsonpath='{.spec.volumeName}')
kubectl patch pv "$old" "$new" -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
kubectl delete job/move-data pvc/data-files-0 pvc/moved
kubectl-holdfast adopt "$new" --claim "$NAMESPACE/data-files-0" --apply --yes
kubectl scale statefulset/files --replicas=1
kubectl patch pv "$new" -p '{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}'
