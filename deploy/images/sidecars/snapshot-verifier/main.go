// Runs the verifier of kubernetes-csi/external-snapshot-metadata in a pod. It copies the ranges that the driver lists from SOURCE to
// TARGET, and fails unless the devices are equal afterwards. The project's own command around it is a module without releases.
package main

import (
	"context"
	"log"
	"os"

	"github.com/kubernetes-csi/external-snapshot-metadata/pkg/iterator"
	"k8s.io/client-go/rest"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	if len(os.Args) != 6 {
		log.Fatal(`usage: snapshot-verifier NAMESPACE SNAPSHOT BASE|"" SOURCE TARGET`)
	}
	err := iterator.GetSnapshotMetadata(context.Background(), iterator.Args{
		Clients:          must(iterator.BuildClients(must(rest.InClusterConfig()))),
		Namespace:        os.Args[1],
		SnapshotName:     os.Args[2],
		PrevSnapshotName: os.Args[3],
		MaxResults:       2,
		Emitter: &iterator.VerifierEmitter{
			SourceDevice: must(os.Open(os.Args[4])),
			TargetDevice: must(os.OpenFile(os.Args[5], os.O_RDWR, 0)),
		},
	})
	if err != nil {
		log.Fatal(err)
	}
}
