// This program makes unary and streaming calls with etcd's Go client 3.5.0, which kube-apiserver 1.23 and
// CoreDNS 1.8 contain. Its :authority is "#initially=[ENDPOINT;...]", which is not a host name.
//
// usage: go-3.5.0 ENDPOINT...
package main

import (
	"context"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	log.SetFlags(0)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	// A fixed window. Before 1.49, grpc-go can fail a call with "unexpected EOF" if it opens the stream while it enlarges
	// its windows (grpc-go issue 5358), whatever the server is.
	options := []grpc.DialOption{grpc.WithInitialWindowSize(65535)}
	client := must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:], Logger: zap.NewNop(), DialOptions: options}))
	defer client.Close()

	lease := must(client.Grant(ctx, 600)).ID
	must(client.KeepAliveOnce(ctx, lease))
	// The large value needs several frames and window updates in both directions.
	for _, value := range []string{"small", strings.Repeat("v", 1<<20)} {
		revision := must(client.Put(ctx, "go", value, clientv3.WithLease(lease))).Header.Revision
		if string(must(client.Get(ctx, "go")).Kvs[0].Value) != value {
			log.Fatal("a get returns another value")
		}
		watched := <-client.Watch(ctx, "go", clientv3.WithRev(revision))
		if len(watched.Events) != 1 || string(watched.Events[0].Kv.Value) != value {
			log.Fatal("a watch returns other events: ", watched.Err())
		}
	}
	if _, err := client.Put(ctx, "", ""); err == nil || err.Error() != "etcdserver: key is not provided" {
		log.Fatal("a put without a key returns ", err)
	}
}
