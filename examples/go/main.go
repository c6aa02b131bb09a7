// Shop serves a Conveyor source, transform and sink on one port.
package main

//go:generate buf generate --template buf.gen.yml

import (
	"cmp"
	"context"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
	"google.golang.org/grpc/status"

	"example.com/shop/wire"
)

type info struct {
	wire.UnimplementedServiceInfoServer
}

func (info) Describe(context.Context, *wire.DescribeRequest) (*wire.DescribeResponse, error) {
	return &wire.DescribeResponse{Services: []*wire.ServiceDescription{ordersInfo, taxInfo, archiveInfo}}, nil
}

// checkName rejects a call that is meant for an earlier process on this port.
func checkName(call *wire.Call, service *wire.ServiceDescription) error {
	if call.GetService() != service.Name {
		return status.Errorf(codes.Unimplemented, "unknown service %q", call.GetService())
	}
	return nil
}

func main() {
	directory := cmp.Or(os.Getenv("ARCHIVE"), "archive")
	if err := os.MkdirAll(directory, 0o755); err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:"+cmp.Or(os.Getenv("PORT"), "50058"))
	if err != nil {
		log.Fatal(err)
	}
	server, healthServer := grpc.NewServer(), health.NewServer()
	wire.RegisterServiceInfoServer(server, info{})
	wire.RegisterSourceServer(server, orders{})
	wire.RegisterTransformServer(server, tax{})
	wire.RegisterSinkServer(server, archive{directory: directory})
	grpc_health_v1.RegisterHealthServer(server, healthServer)
	reflection.Register(server)

	stopping, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	context.AfterFunc(stopping, func() {
		healthServer.Shutdown() // The sidecar stops calling, and closes its streams.
		time.AfterFunc(20*time.Second, server.Stop)
		server.GracefulStop()
	})
	log.Printf("listening on %s", listener.Addr())
	if err := server.Serve(listener); err != nil {
		log.Fatal(err)
	}
}
