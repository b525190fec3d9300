// Calls containerd's snapshotter suite for the snapshotter NAME on the gRPC socket SOCKET. See containerd-suite.
package suite

import (
	"context"
	"errors"
	"os"
	"testing"
	"time"

	api "github.com/containerd/containerd/api/services/snapshots/v1"
	"github.com/containerd/containerd/v2/core/snapshots"
	"github.com/containerd/containerd/v2/core/snapshots/proxy"
	"github.com/containerd/containerd/v2/core/snapshots/testsuite"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func TestSuite(t *testing.T) {
	link, err := grpc.NewClient("unix://"+os.Getenv("SOCKET"), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	remote := proxy.NewSnapshotter(api.NewSnapshotsClient(link), os.Getenv("NAME"))
	// With this name the suite knows that a lower directory cannot be renamed.
	testsuite.SnapshotterSuite(t, "overlayfs", func(ctx context.Context, _ string) (snapshots.Snapshotter, func() error, error) {
		return remote, func() error { return removeAll(ctx, remote) }, nil
	})
}

// Each test expects a snapshotter without snapshots.
func removeAll(ctx context.Context, remote snapshots.Snapshotter) error {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); {
		parents := map[string]string{}
		err := remote.Walk(ctx, func(_ context.Context, info snapshots.Info) error {
			parents[info.Name] = info.Parent
			return nil
		})
		if err != nil || len(parents) == 0 {
			return err
		}
		for name := range parents {
			for name != "" && remote.Remove(ctx, name) == nil {
				name = parents[name]
			}
		}
	}
	return errors.New("snapshots remain")
}
