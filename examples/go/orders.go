package main

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"example.com/shop/wire"
)

var ordersInfo = &wire.ServiceDescription{
	Name: "go-orders", Kind: wire.Kind_KIND_SOURCE, StableOffsets: true, Bounded: true,
}

// A source that lists no partitions has this one.
const partition = "0"

// orders is a source of synthetic orders. The config key `count` sets their number.
type orders struct{ wire.UnimplementedSourceServer }

func (orders) Read(stream wire.Source_ReadServer) error {
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	requests := make(chan *wire.ReadRequest)
	go func() {
		for {
			request, err := stream.Recv()
			if err != nil {
				cancel(err)
				return
			}
			select {
			case requests <- request:
			case <-ctx.Done():
				return
			}
		}
	}()

	r := reader{stream: stream}
	polls := time.Tick(100 * time.Millisecond)
	var err error
	for err == nil {
		select {
		case request := <-requests:
			err = r.handle(request)
		case <-polls:
			err = r.poll()
		case <-ctx.Done():
			err = context.Cause(ctx)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// reader is the state of one stream.
type reader struct {
	stream                   wire.Source_ReadServer
	open                     bool
	next, count              uint64
	records, bytes           uint64 // Totals since the start of the stream, like the limits.
	recordsLimit, bytesLimit uint64
}

func (r *reader) handle(request *wire.ReadRequest) error {
	if call := request.Call; call != nil {
		if err := checkName(call, ordersInfo); err != nil {
			return err
		}
		count, err := strconv.ParseUint(cmp.Or(call.Config["count"], "100"), 10, 63)
		if err != nil {
			return status.Errorf(codes.InvalidArgument, "invalid count: %v", err)
		}
		r.count = count
	}
	switch message := request.Message.(type) {
	case *wire.ReadRequest_Open:
		r.open, r.next = true, 0
		if resume := message.Open.Resume; !message.Open.FromStart && len(resume) > 0 {
			if len(resume) != 8 {
				return status.Error(codes.InvalidArgument, "the position is not an offset")
			}
			r.next = binary.BigEndian.Uint64(resume)
		}
	case *wire.ReadRequest_Credit:
		r.recordsLimit = max(r.recordsLimit, message.Credit.RecordsLimit)
		r.bytesLimit = max(r.bytesLimit, message.Credit.BytesLimit)
	case *wire.ReadRequest_Revoke:
		r.open = false
		revoked := &wire.Revoked{Partition: partition}
		return r.stream.Send(&wire.ReadResponse{Message: &wire.ReadResponse_Revoked{Revoked: revoked}})
	case *wire.ReadRequest_Ended:
		// A queue would delete its messages up to this position.
	}
	return nil
}

func (r *reader) poll() error {
	if r.open && r.next >= r.count {
		r.open = false
		finished := &wire.Finished{Partition: partition}
		return r.stream.Send(&wire.ReadResponse{Message: &wire.ReadResponse_Finished{Finished: finished}})
	}
	if !r.open || r.records >= r.recordsLimit || r.bytes >= r.bytesLimit {
		return nil
	}
	batch := &wire.SourceBatch{Partition: partition}
	for end := min(r.next+10, r.count); r.next < end; r.next++ {
		// With stable offsets, an offset must always yield the same record.
		payload := fmt.Appendf(nil, `{"id":"go-%d","quantity":%d,"price":%d}`, r.next, r.next%4, 100+r.next)
		record := &wire.Record{Payload: payload}
		batch.Records = append(batch.Records, record)
		batch.Offsets = append(batch.Offsets, r.next)
		r.records++
		r.bytes += uint64(proto.Size(record))
	}
	return r.stream.Send(&wire.ReadResponse{Message: &wire.ReadResponse_Batch{Batch: batch}})
}
