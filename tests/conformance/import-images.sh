# The lab cannot run a command on a guest, so each node imports the suite's images when it boots. It leaves the exit status in `imported`.
(
  set +e
  until ctr version >/dev/null 2>&1; do sleep 1; done
  ctr --namespace k8s.io images import /run/programs/conformance.tar
  echo $? >/run/node/imported
) &
