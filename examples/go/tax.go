package main

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"

	"example.com/shop/wire"
)

var taxInfo = &wire.ServiceDescription{Name: "go-tax", Kind: wire.Kind_KIND_TRANSFORM, ConcurrencyMax: 4}

// tax is a transform that adds a tax of 20% of the price to each order.
type tax struct {
	wire.UnimplementedTransformServer
}

func (tax) Process(_ context.Context, request *wire.TransformRequest) (*wire.TransformResponse, error) {
	if err := checkName(request.Call, taxInfo); err != nil {
		return nil, err
	}
	response := &wire.TransformResponse{}
	for index, record := range request.Records {
		payload, err := withTax(record.Payload)
		if err != nil {
			failure := &wire.Failure{Index: uint32(index), Kind: wire.FailureKind_FAILURE_KIND_REJECT, Reason: err.Error()}
			response.Failures = append(response.Failures, failure)
			continue
		}
		output := &wire.Record{Payload: payload, Key: record.Key, Headers: record.Headers, EventTime: record.EventTime}
		response.Records = append(response.Records, output)
		response.Parents = append(response.Parents, uint32(index))
	}
	return response, nil
}

func withTax(payload []byte) ([]byte, error) {
	var order map[string]json.RawMessage // Other fields pass through without rounding.
	if err := json.Unmarshal(payload, &order); err != nil {
		return nil, err
	}
	price, err := strconv.ParseInt(string(order["price"]), 10, 64)
	if err != nil {
		return nil, errors.New("the order needs a price in whole cents")
	}
	order["tax"] = strconv.AppendInt(nil, price/5, 10)
	return json.Marshal(order)
}
