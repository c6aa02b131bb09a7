package main

import (
	"context"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"example.com/shop/wire"
)

var archiveInfo = &wire.ServiceDescription{Name: "go-archive", Kind: wire.Kind_KIND_SINK, Idempotent: true}

const idBytes = 16

// archive is a sink that stores each record in a file named after its record ID.
// A redelivered record replaces its own file, which makes the sink idempotent.
type archive struct {
	wire.UnimplementedSinkServer
	directory string
}

func (a archive) Write(_ context.Context, request *wire.SinkRequest) (*wire.SinkResponse, error) {
	if err := checkName(request.Call, archiveInfo); err != nil {
		return nil, err
	}
	if len(request.Lineage) != idBytes*len(request.Records) {
		return nil, status.Error(codes.InvalidArgument, "each record needs an ID")
	}
	if err := a.storeAll(request); err != nil {
		// No record is at fault. With this status they wait, and do not become dead letters.
		return nil, status.Errorf(codes.Unavailable, "cannot write the archive: %v", err)
	}
	return &wire.SinkResponse{}, nil // This acknowledges the records, so they must be durable.
}

func (a archive) storeAll(request *wire.SinkRequest) error {
	for index, record := range request.Records {
		id := request.Lineage[index*idBytes:][:idBytes]
		if err := a.store(hex.EncodeToString(id)+".json", record.Payload); err != nil {
			return err
		}
	}
	directory, err := os.Open(a.directory)
	if err != nil {
		return err
	}
	return errors.Join(directory.Sync(), directory.Close())
}

func (a archive) store(name string, payload []byte) error {
	file, err := os.CreateTemp(a.directory, ".*.tmp")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(payload)
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return os.Rename(file.Name(), filepath.Join(a.directory, name))
}
