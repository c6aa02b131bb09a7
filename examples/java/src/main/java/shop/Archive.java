package shop;

import conveyor.service.v1.Info.Kind;
import conveyor.service.v1.Info.ServiceDescription;
import conveyor.service.v1.SinkGrpc;
import conveyor.service.v1.SinkOuterClass.SinkRequest;
import conveyor.service.v1.SinkOuterClass.SinkResponse;
import io.grpc.Status;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.StandardOpenOption;
import java.util.HexFormat;

/**
 * A sink that stores each record in a file named after its record ID. A redelivered record replaces its own file, which
 * makes the sink idempotent.
 */
final class Archive extends SinkGrpc.SinkImplBase {
  static final ServiceDescription INFO = ServiceDescription.newBuilder()
      .setName("java-archive").setKind(Kind.KIND_SINK).setIdempotent(true).build();

  private static final int ID_BYTES = 16;

  private final Path directory;

  Archive(Path directory) {
    this.directory = directory;
  }

  @Override
  public void write(SinkRequest request, StreamObserver<SinkResponse> responses) {
    if (Main.rejectUnknown(request.getCall(), INFO, responses)) {
      return;
    }
    byte[] ids = request.getLineage().toByteArray();
    try (var entries = FileChannel.open(directory)) {
      for (int index = 0; index < request.getRecordsCount(); index++) {
        var id = HexFormat.of().formatHex(ids, index * ID_BYTES, (index + 1) * ID_BYTES);
        store(id + ".json", request.getRecords(index).getPayload().toByteArray());
      }
      entries.force(true);
    } catch (IOException e) {
      // No record is at fault. With this status they wait, and do not become dead letters.
      responses.onError(Status.UNAVAILABLE.withDescription("cannot write the archive: " + e).asException());
      return;
    }
    responses.onNext(SinkResponse.getDefaultInstance()); // This acknowledges the records, so they must be durable.
    responses.onCompleted();
  }

  private void store(String name, byte[] payload) throws IOException {
    var temporary = Files.createTempFile(directory, ".", ".tmp");
    try {
      Files.write(temporary, payload, StandardOpenOption.WRITE, StandardOpenOption.SYNC);
      Files.move(temporary, directory.resolve(name), StandardCopyOption.ATOMIC_MOVE);
    } finally {
      Files.deleteIfExists(temporary);
    }
  }
}
