package shop;

import com.google.gson.JsonObject;
import com.google.protobuf.ByteString;
import conveyor.service.v1.Info.Kind;
import conveyor.service.v1.Info.ServiceDescription;
import conveyor.service.v1.RecordOuterClass.Record;
import conveyor.service.v1.SourceGrpc;
import conveyor.service.v1.SourceOuterClass.Finished;
import conveyor.service.v1.SourceOuterClass.ReadRequest;
import conveyor.service.v1.SourceOuterClass.ReadResponse;
import conveyor.service.v1.SourceOuterClass.Revoked;
import conveyor.service.v1.SourceOuterClass.SourceBatch;
import io.grpc.Context;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/** A source of synthetic orders. The config key {@code count} sets their number. */
final class Orders extends SourceGrpc.SourceImplBase {
  static final ServiceDescription INFO = ServiceDescription.newBuilder()
      .setName("java-orders").setKind(Kind.KIND_SOURCE).setStableOffsets(true).setBounded(true).build();

  /** A source that lists no partitions has this one. */
  private static final String PARTITION = "0";

  private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor();

  @Override
  public StreamObserver<ReadRequest> read(StreamObserver<ReadResponse> responses) {
    var reader = new Reader(responses);
    var polls = timer.scheduleWithFixedDelay(reader::poll, 0, 100, TimeUnit.MILLISECONDS);
    Context.current().addListener(ended -> polls.cancel(false), Runnable::run);
    return reader;
  }

  /** With stable offsets, an offset must always yield the same record. */
  private static Record orderAt(long offset) {
    var order = new JsonObject();
    order.addProperty("id", "java-" + offset);
    order.addProperty("quantity", offset % 4);
    order.addProperty("price", 100 + offset);
    return Record.newBuilder().setPayload(ByteString.copyFromUtf8(order.toString())).build();
  }

  /** The state of one stream. It is synchronized because a StreamObserver is not thread-safe. */
  private static final class Reader implements StreamObserver<ReadRequest> {
    private final StreamObserver<ReadResponse> responses;
    private boolean open;
    private long next, count;
    private long records, bytes; // Totals since the start of the stream, like the limits.
    private long recordsLimit, bytesLimit;

    Reader(StreamObserver<ReadResponse> responses) {
      this.responses = responses;
    }

    @Override
    public synchronized void onNext(ReadRequest request) {
      if (request.hasCall()) {
        if (Main.rejectUnknown(request.getCall(), INFO, responses)) {
          return;
        }
        try {
          count = Long.parseUnsignedLong(request.getCall().getConfigOrDefault("count", "100"));
        } catch (NumberFormatException e) {
          responses.onError(Status.INVALID_ARGUMENT.withDescription("invalid count: " + e.getMessage()).asException());
          return;
        }
      }
      switch (request.getMessageCase()) {
        case OPEN -> {
          var resume = request.getOpen().getResume();
          next = request.getOpen().getFromStart() || resume.isEmpty() ? 0 : resume.asReadOnlyByteBuffer().getLong();
          open = true;
        }
        case CREDIT -> {
          recordsLimit = Math.max(recordsLimit, request.getCredit().getRecordsLimit());
          bytesLimit = Math.max(bytesLimit, request.getCredit().getBytesLimit());
        }
        case REVOKE -> {
          open = false;
          responses.onNext(ReadResponse.newBuilder().setRevoked(Revoked.newBuilder().setPartition(PARTITION)).build());
        }
        default -> {} // On ENDED, a queue would delete its messages up to the position.
      }
    }

    synchronized void poll() {
      if (open && next >= count) {
        open = false;
        responses.onNext(ReadResponse.newBuilder().setFinished(Finished.newBuilder().setPartition(PARTITION)).build());
      }
      if (!open || records >= recordsLimit || bytes >= bytesLimit) {
        return;
      }
      var batch = SourceBatch.newBuilder().setPartition(PARTITION);
      for (long end = Math.min(next + 10, count); next < end; next++) {
        var record = orderAt(next);
        batch.addRecords(record).addOffsets(next);
        records++;
        bytes += record.getSerializedSize();
      }
      responses.onNext(ReadResponse.newBuilder().setBatch(batch).build());
    }

    @Override
    public synchronized void onError(Throwable error) {
      open = false;
    }

    @Override
    public synchronized void onCompleted() {
      open = false;
      responses.onCompleted();
    }
  }
}
