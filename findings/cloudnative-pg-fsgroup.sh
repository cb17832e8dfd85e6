#!/usr/bin/env bash
# CloudNativePG drops its default fsGroup as soon as a Cluster sets any field of podSecurityContext.
#
# Expected: its manual ("Security") says that the field is merged with the operator's defaults. Setting only fsGroupChangePolicy, the
# usual way to mount a large volume faster, should therefore keep fsGroup 26.
#
# Observed: 1.30.2 merges runAsUser and runAsGroup, but not fsGroup.
#
# Impact: on a volume whose root directory belongs to root, as with most block storage, initdb fails with "Permission denied".
#
# Needs Go; no root, no cluster. It calls the function with which the operator builds its pods. Exits 1 if the behaviour has changed.
set -euo pipefail
module=github.com/cloudnative-pg/cloudnative-pg
version=v1.30.2
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >main.go <<GO
package main

import (
	"encoding/json"
	"os"

	api "$module/api/v1"
	"$module/pkg/specs"
)

func main() {
	var cluster api.Cluster
	if err := json.Unmarshal([]byte(os.Args[1]), &cluster.Spec); err != nil {
		panic(err)
	}
	json.NewEncoder(os.Stdout).Encode(specs.GetPodSecurityContext(&cluster))
}
GO
printf 'module finding\ngo 1.26.6\nrequire %s %s\n' "$module" "$version" >go.mod
CGO_ENABLED=0 go build -mod=mod -gcflags 'all=-l -dwarf=false' -o context .
default=$(./context '{}')
merged=$(./context '{"podSecurityContext": {"fsGroupChangePolicy": "OnRootMismatch"}}')

echo "CloudNativePG $version"
echo "default:                  $default"
echo "with fsGroupChangePolicy: $merged"
[[ $default == *'"fsGroup":26'* && $merged == *'"runAsUser":26'* && $merged != *'"fsGroup":'* ]]
