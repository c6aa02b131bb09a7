package shop;

import com.google.gson.JsonParser;
import com.google.protobuf.ByteString;
import conveyor.service.v1.Info.Kind;
import conveyor.service.v1.Info.ServiceDescription;
import conveyor.service.v1.RecordOuterClass.FailureKind;
import conveyor.service.v1.TransformGrpc;
import conveyor.service.v1.TransformOuterClass.TransformRequest;
import conveyor.service.v1.TransformOuterClass.TransformResponse;
import io.grpc.stub.StreamObserver;

/** A transform that adds a shipping cost of 50 cents for each item to an order. */
final class Shipping extends TransformGrpc.TransformImplBase {
  static final ServiceDescription INFO = ServiceDescription.newBuilder()
      .setName("java-shipping").setKind(Kind.KIND_TRANSFORM).setConcurrencyMax(4).build();

  @Override
  public void process(TransformRequest request, StreamObserver<TransformResponse> responses) {
    if (Main.rejectUnknown(request.getCall(), INFO, responses)) {
      return;
    }
    var response = TransformResponse.newBuilder();
    for (int index = 0; index < request.getRecordsCount(); index++) {
      var record = request.getRecords(index);
      try {
        var output = record.toBuilder().clearRowSchema().setPayload(withShipping(record.getPayload()));
        response.addRecords(output).addParents(index);
      } catch (RuntimeException e) {
        response.addFailuresBuilder().setIndex(index).setKind(FailureKind.FAILURE_KIND_REJECT).setReason(e.toString());
      }
    }
    responses.onNext(response.build());
    responses.onCompleted();
  }

  private static ByteString withShipping(ByteString payload) {
    var order = JsonParser.parseString(payload.toStringUtf8()).getAsJsonObject();
    if (!order.has("quantity")) {
      throw new IllegalArgumentException("the order needs a quantity");
    }
    order.addProperty("shipping", 50L * order.get("quantity").getAsBigDecimal().intValueExact());
    return ByteString.copyFromUtf8(order.toString());
  }
}
